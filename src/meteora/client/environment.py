"""Client settings from the environment variables that the CLI also uses."""

import os
from pathlib import Path
from typing import Any, Final

from meteora.client.tls import TlsConfig
from meteora.errors import ConfigurationError
from meteora.text_files import read_text, strip_bom_and_newline

_TLS_FIELDS: Final = {
    "METEORA_CACERT": "ca_file",
    "METEORA_CERT": "cert_file",
    "METEORA_KEY": "key_file",
    "METEORA_SERVER_NAME": "server_name",
}

VARIABLES: Final = frozenset(
    {"METEORA_ENDPOINTS", "METEORA_PREFER", "METEORA_USER", "METEORA_PASSWORD", "METEORA_PASSWORD_FILE", *_TLS_FIELDS}
)

_MAX_PASSWORD_FILE_BYTES: Final = 64 * 1024


def with_environment(options: dict[str, Any]) -> dict[str, Any]:
    """Return the client arguments from the environment, overridden by `options`. May raise `ConfigurationError`."""
    tls = {field: value for name, field in _TLS_FIELDS.items() if (value := _variable(name))}
    found = {
        "endpoints": _variable("METEORA_ENDPOINTS"),
        "prefer": _variable("METEORA_PREFER"),
        "username": _variable("METEORA_USER"),
        "tls": TlsConfig(**tls) if tls else None,
    }
    arguments = {name: value for name, value in found.items() if value} | options
    if arguments.get("username") and "password" not in arguments:
        arguments["password"] = _password()
    return arguments


def _variable(name: str) -> str:
    return strip_bom_and_newline(os.environ.get(name, ""))


def _password() -> str:
    if file := _variable("METEORA_PASSWORD_FILE"):
        if password := read_text(Path(file), _MAX_PASSWORD_FILE_BYTES).partition("\n")[0]:
            return password
        raise ConfigurationError(f"the first line of {file} has no password")
    if password := _variable("METEORA_PASSWORD"):
        return password
    raise ConfigurationError("no password was provided for the user: set METEORA_PASSWORD or METEORA_PASSWORD_FILE")
