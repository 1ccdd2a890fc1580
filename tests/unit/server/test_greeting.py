"""The lines at the end of a start on a terminal."""

from pathlib import Path
from typing import Any

import pytest

from meteora.config import NodeConfig
from meteora.server.greeting import greeting


def rows(*, has_auth: bool = False, **settings: Any) -> dict[str, str]:
    config = NodeConfig(**settings)
    ports = {url.address: url.address.port for url in (*config.client_listeners, *config.http_listeners)}
    lines = greeting(config, 1, ports, has_auth=has_auth).strip().splitlines()[1:]
    return dict(line.partition("    (")[0].split(maxsplit=1) for line in lines)


@pytest.fixture(autouse=True)
def program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.argv", ["meteora"])


def test_default_node_needs_no_option() -> None:
    assert rows() == {
        "Address": "127.0.0.1:5000",
        "Page": "http://127.0.0.1:5000/",
        "Next": "meteora put greeting hello",
    }


def test_secured_node_names_what_a_client_needs() -> None:
    options = "-a https://127.0.0.1:5000 --cacert FILE --cert FILE --key FILE --user NAME"
    assert rows(auto_tls=True, trusted_ca_file=Path("ca"), has_auth=True)["Next"].endswith(options)


def test_page_is_where_http_is_served() -> None:
    assert rows(listen_client_http_urls=("http://[::]:80",))["Page"] == "http://[::1]:80/"
    assert "Page" not in rows(no_http_api=True)


def test_unix_socket_has_only_its_address() -> None:
    assert rows(listen_client_urls=("unix:///run/a",)) == {"Address": "unix:///run/a"}


def test_program_that_is_not_on_the_path_is_named_by_its_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.argv", [".venv/bin/meteora"])
    monkeypatch.setenv("PATH", "")
    assert rows()["Next"].startswith(".venv/bin/meteora put")
