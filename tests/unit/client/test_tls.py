from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519

from meteora.client import AsyncClient, Client, TlsConfig
from meteora.client.tls import target_of
from meteora.errors import ConfigurationError
from tests.certificates import Authority


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "authority")


@pytest.mark.parametrize("endpoints", ["a:1,b:2", ["a:1", "b:2"], "http://a:1,b:2", "HTTP://a:1/, http://b:2/"])
def test_without_tls_endpoints_are_reached_in_the_clear(endpoints: str | list[str]) -> None:
    assert target_of(endpoints, None) == (("a:1", "b:2"), None, None)


@pytest.mark.parametrize("endpoints", ["https://a:1,https://b:2", ["https://a:1", "HttpS://b:2/"]])
def test_endpoints_that_begin_with_https_are_reached_by_tls(endpoints: str | list[str]) -> None:
    target = target_of(endpoints, None)
    assert target.endpoints == ("a:1", "b:2")
    assert target.tls is not None


@pytest.mark.parametrize("endpoints", ["a:1", "https://a:1", "https://a:1,b:2"])
def test_with_a_configuration_all_are_reached_by_tls(authority: Authority, endpoints: str) -> None:
    assert target_of(endpoints, TlsConfig(ca_file=authority.ca)).tls is not None


def test_the_name_that_servers_must_bear_can_be_said(authority: Authority) -> None:
    target = target_of("a:1", TlsConfig(ca_file=str(authority.ca), server_name="meteora"))
    assert (target.server_name, target.authority_of("a:1")) == ("meteora", "meteora")


@pytest.mark.parametrize("endpoints", ["https://a:1,b:2", "https://a:1,http://b:2"])
def test_endpoints_that_contradict_each_other_are_refused(endpoints: str) -> None:
    with pytest.raises(ConfigurationError, match="write https:// before all"):
        target_of(endpoints, None)


@pytest.mark.parametrize(("endpoints", "prefer"), [("a:1", "https://b:2"), ("https://a:1", "c:3,http://b:2")])
def test_preferred_endpoint_has_the_scheme_of_the_others(endpoints: str, prefer: str) -> None:
    with pytest.raises(ConfigurationError, match="use TLS for all endpoints or for none"):
        Client(endpoints, prefer=prefer)


def test_an_endpoint_in_the_clear_contradicts_a_configuration() -> None:
    with pytest.raises(ConfigurationError, match="begins with http://, but TLS is configured"):
        target_of("http://a:1", TlsConfig())


@pytest.mark.parametrize("endpoints", ["https://", "ftp://a:1", "https://a", "https://a:1/path"])
def test_what_is_no_endpoint_is_refused(endpoints: str) -> None:
    with pytest.raises(ConfigurationError, match=r"is not an address|no endpoint"):
        target_of(endpoints, None)


def test_half_a_pair_is_refused(authority: Authority) -> None:
    pair = authority.issue("client")
    with pytest.raises(ConfigurationError, match="a client certificate was specified without its key"):
        target_of("a:1", TlsConfig(cert_file=pair.cert))
    with pytest.raises(ConfigurationError, match="a client key was specified without its certificate"):
        target_of("a:1", TlsConfig(key_file=pair.key))


def test_a_file_that_is_not_there_is_named(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=rf"^{tmp_path}/missing.pem can't be read: No such file"):
        target_of("a:1", TlsConfig(ca_file=tmp_path / "missing.pem"))


def test_what_is_no_authority_is_named(authority: Authority) -> None:
    authority.ca.write_text("nonsense")
    with pytest.raises(ConfigurationError, match=f"^{authority.ca} contains no readable PEM certificate"):
        target_of("a:1", TlsConfig(ca_file=authority.ca))


def test_a_key_of_another_certificate_is_named(authority: Authority) -> None:
    cert, key = authority.issue("client").cert, authority.issue("other").key
    with pytest.raises(ConfigurationError, match=f"^{key} does not belong to {cert}"):
        target_of("a:1", TlsConfig(cert_file=cert, key_file=key))


def test_certificate_that_grpc_cannot_show_is_accepted(authority: Authority) -> None:
    pair = authority.issue_for(ed25519.Ed25519PrivateKey.generate())
    assert target_of("a:1", TlsConfig(cert_file=pair.cert, key_file=pair.key)).tls is not None


@pytest.mark.parametrize("kind", [AsyncClient, Client])
def test_both_clients_look_at_it_when_they_are_made(kind: type[AsyncClient] | type[Client], tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="can't be read"):
        kind("a:1", tls=TlsConfig(ca_file=tmp_path / "missing.pem"))


@pytest.mark.parametrize(("renewed_files", "is_kept"), [(0, True), (1, True), (2, False)])
def test_context_stays_until_a_renewal_is_complete(authority: Authority, renewed_files: int, is_kept: bool) -> None:
    old, new = authority.issue("old"), authority.issue("new")
    credentials = target_of("a:1", TlsConfig(ca_file=authority.ca, cert_file=old.cert, key_file=old.key)).tls
    context = credentials.context
    for number in range(renewed_files):
        new[number].replace(old[number])
    credentials.renew()
    assert (credentials.context is context) == is_kept


def test_renewal_survives_a_change_of_directory(authority: Authority, monkeypatch: pytest.MonkeyPatch) -> None:
    pair = authority.issue("client")
    monkeypatch.chdir(pair.cert.parent)
    credentials = target_of(
        "a:1", TlsConfig(ca_file=authority.ca, cert_file=pair.cert.name, key_file=pair.key.name)
    ).tls
    context = credentials.context
    monkeypatch.chdir("..")
    authority.issue("client")
    credentials.renew()
    assert credentials.context is not context
