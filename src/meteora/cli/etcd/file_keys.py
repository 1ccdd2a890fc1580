"""The keys of etcd's YAML file as etcd 3.4 to 3.7 read them: case-insensitive, each valid in a specific section.

Misplaced keys are marked so that `sources` can reject them, because ignoring one could weaken security. etcd also
accepts undocumented keys that match fields of its Go struct. A non-default value for one in `_GO_FIELDS` fails startup.
"""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from meteora.cli.etcd.flags import CLIENT_TLS, DISCOVERY, IGNORED, PEER_TLS, WITHOUT_SETTING, flag_named
from meteora.errors import ConfigurationError

_CLIENT: Final = "client-transport-security"
_PEER: Final = "peer-transport-security"
_DISCOVERY: Final = "discovery-config"

_COMMON_TLS_KEYS: Final = (
    *("cert-file", "key-file", "client-cert-file", "client-key-file"),
    *("trusted-ca-file", "client-cert-auth", "auto-tls"),
)
_SKIP: Final = "skip-client-san-verification"
_NAMES: Final = ("allowed-cn", "allowed-hostname")

_SECTIONS: Final = {
    _CLIENT: {
        **{key: key for key in _COMMON_TLS_KEYS},
        **{key: f"client-cert-{key}" for key in _NAMES},
        "crl-file": "client-crl-file",
    },
    _PEER: {
        **{key: f"peer-{key}" for key in (*_COMMON_TLS_KEYS, "crl-file", _SKIP)},
        **{key: f"peer-cert-{key}" for key in _NAMES},
    },
    "socket-options": {key: f"socket-{key}" for key in ("reuse-address", "reuse-port")},
}
"""The flag for each key, by section. etcd has no `crl-file` key, but a user who sets it expects revocation checks."""

_PLACES: Final = {
    **dict.fromkeys((*_NAMES, "crl-file"), f"{_CLIENT} or {_PEER}"),
    **{flag: f"{section}, as {key}" for section in (_CLIENT, _PEER) for key, flag in _SECTIONS[section].items()},
}

_GO_FIELDS: Final = {
    "clienttlsinfo": _CLIENT,
    "clientautotls": _CLIENT,
    "peertlsinfo": _PEER,
    "peerautotls": _PEER,
    "hostwhitelist": "host-whitelist",
    "listenclienturls": "listen-client-urls",
    "listenclienthttpurls": "listen-client-http-urls",
    "listenpeerurls": "listen-peer-urls",
    "listenmetricsurls": "listen-metrics-urls",
    "advertiseclienturls": "advertise-client-urls",
    "advertisepeerurls": "initial-advertise-peer-urls",
}
"""The documented key to use instead of each rejected Go struct field."""


class Entry(NamedTuple):
    """One key in the configuration file."""

    name: str
    """The key as written, prefixed with its section."""
    value: object
    flag: str | None
    """The corresponding flag, or None if the key is not recognized in its position."""
    place: str = ""
    """The correct location of a key that is recognized as misplaced, otherwise empty. etcd silently ignores misplaced
    keys.
    """


def entries(document: object) -> Iterator[Entry]:
    """Yield the relevant keys of a parsed file. Raises `ConfigurationError`, without the file name."""
    for name, value in _mapping(document, "the top level").items():
        key = name.casefold()
        if key in _SECTIONS:
            for each, its_value in _mapping(value, name).items():
                if (key, each.casefold()) != (_CLIENT, _SKIP):  # etcd never checks the address of a client.
                    yield _in_section(name, each, its_value)
        elif key == _DISCOVERY:
            yield from _discovery_entries(name, _mapping(value, name))
        elif key not in _GO_FIELDS:
            yield _at_top(name, value)
        elif _is_set(value):
            raise ConfigurationError(f"{name} is not supported: use etcd's documented key {_GO_FIELDS[key]}")


def _at_top(name: str, value: object) -> Entry:
    key = name.casefold()
    flag = flag_named(key.replace("catch-up", "catchup"))
    # At the top level, etcd reads peer-skip-client-san-verification only with the `experimental-` prefix.
    is_misplaced = key in (*CLIENT_TLS, *PEER_TLS, f"peer-{_SKIP}") or (flag is None and key in _PLACES)
    return Entry(name, value, flag, _PLACES[key] if is_misplaced else "")


def _in_section(section: str, name: str, value: object) -> Entry:
    key, whole = name.casefold(), f"{section}.{name}"
    if flag := _SECTIONS[section.casefold()].get(key):
        return Entry(whole, value, flag)
    flag = flag_named(key) or flag_named(f"peer-{key}")
    if flag is None or (flag in (*IGNORED, *WITHOUT_SETTING) and flag not in DISCOVERY):
        return Entry(whole, value, None)
    return Entry(whole, value, flag, _PLACES.get(flag, "the top level"))


def _discovery_entries(name: str, section: Mapping[str, object]) -> Iterator[Entry]:
    """Yield the endpoints. All other keys of the section have no effect without them."""
    clients = [_mapping(value, f"{name}.{key}") for key, value in section.items() if key.casefold() == "client"]
    for part in (section, *clients):
        for key, value in part.items():
            if key.casefold().endswith("endpoints"):
                yield Entry(f"{name}.{key}", value, "discovery-endpoints")


def _is_set(value: object) -> bool:
    """Return whether a value differs from the defaults that config generators write: Go's zero value or `{"*"}`."""
    if isinstance(value, dict):
        # Go serializes a set as keys with empty mappings.
        return any(each == {} or bool(each) for each in value.values()) and value.keys() != {"*"}
    return bool(value)


def _mapping(value: object, name: str) -> dict[str, object]:
    if value is not None and not isinstance(value, dict):
        raise ConfigurationError(f"{name} is not a mapping: expected lines such as `name: value`")
    return {str(key): each for key, each in (value or {}).items()}
