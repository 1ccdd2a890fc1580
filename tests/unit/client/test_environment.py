"""The arguments that `from_env` takes from the environment."""

import pytest

from meteora import AsyncClient, Client
from meteora.cli.kv import get
from meteora.client import TlsConfig
from meteora.client.environment import VARIABLES, with_environment
from meteora.errors import ConfigurationError


@pytest.fixture(autouse=True)
def no_variables(monkeypatch):
    for name in VARIABLES:
        monkeypatch.setenv(name, "")


def test_variables_are_those_of_the_commands():
    assert {option.envvar for option in get.params if option.envvar} | {"METEORA_PASSWORD"} == VARIABLES


def test_empty_variables_leave_the_defaults():
    assert with_environment({}) == {}


def test_variables_give_endpoints_tls_and_login(monkeypatch):
    variables = {"ENDPOINTS": "a:1,b:2", "CACERT": "ca", "CERT": "c", "KEY": "k", "SERVER_NAME": "n", "USER": "ann"}
    for name, value in {**variables, "PASSWORD": "secret"}.items():
        monkeypatch.setenv(f"METEORA_{name}", f"\ufeff{value}\r")
    tls = TlsConfig(ca_file="ca", cert_file="c", key_file="k", server_name="n")
    assert with_environment({}) == {"endpoints": "a:1,b:2", "tls": tls, "username": "ann", "password": "secret"}


def test_a_variable_names_the_preferred_nodes(monkeypatch):
    monkeypatch.setenv("METEORA_PREFER", "c:3")
    assert with_environment({}) == {"prefer": "c:3"}


def test_options_override_variables(monkeypatch):
    monkeypatch.setenv("METEORA_ENDPOINTS", "a:1")
    monkeypatch.setenv("METEORA_USER", "ann")
    options = {"endpoints": "b:2", "username": None}
    assert with_environment(options) == options


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_password_file_overrides_the_variable(monkeypatch, tmp_path, encoding):
    (tmp_path / "file").write_bytes("sécret\r\nmore".encode(encoding))
    monkeypatch.setenv("METEORA_PASSWORD_FILE", str(tmp_path / "file"))
    monkeypatch.setenv("METEORA_PASSWORD", "other")
    assert with_environment({"username": "ann"})["password"] == "sécret"


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_user_without_a_password_is_refused(monkeypatch, kind):
    monkeypatch.setenv("METEORA_USER", "ann")
    with pytest.raises(ConfigurationError, match="set METEORA_PASSWORD"):
        kind.from_env()
