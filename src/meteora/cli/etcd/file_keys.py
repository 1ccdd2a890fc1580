"""The keys of etcd's YAML file, as etcd 3.4 to 3.7 read them: without regard to case, and each in its own place.

Rule: a key that asks for security is honoured, or stops the start. etcd also fills the fields of its Go structure that
have no key in its manual, so those stop the start too.
"""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from meteora.cli.etcd.flags import CLIENT_TLS, DISCOVERY, IGNORED, PEER_TLS, WITHOUT_SETTING, flag_named
from meteora.errors import ConfigurationError

_CLIENT: Final = "client-transport-security"
_PEER: Final = "peer-transport-security"
_DISCOVERY: Final = "discovery-config"

_OF_BOTH: Final = (
    *("cert-file", "key-file", "client-cert-file", "client-key-file"),
    *("trusted-ca-file", "client-cert-auth", "auto-tls"),
)
_SKIP: Final = "skip-client-san-verification"
_NAMES: Final = ("allowed-cn", "allowed-hostname")

_SECTIONS: Final = {
    _CLIENT: {
        **{key: key for key in _OF_BOTH},
        **{key: f"client-cert-{key}" for key in _NAMES},
        "crl-file": "client-crl-file",
    },
    _PEER: {
        **{key: f"peer-{key}" for key in (*_OF_BOTH, "crl-file", _SKIP)},
        **{key: f"peer-cert-{key}" for key in _NAMES},
    },
    "socket-options": {key: f"socket-{key}" for key in ("reuse-address", "reuse-port")},
}
"""The flag of each key in each section. etcd has no `crl-file`, but its author expects revocation."""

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
"""The key of etcd's manual for each such field."""


class Entry(NamedTuple):
    """One key of a file."""

    name: str
    """The key as it is written, after its section."""
    value: object
    flag: str | None
    """None if etcd does not know the key."""
    place: str = ""
    """The place where the key belongs, if it is in another one. etcd ignores it here without a word."""


def entries(document: object) -> Iterator[Entry]:
    """Yield the keys of a parsed file. Raise `ConfigurationError`, which does not name the file."""
    for name, value in _mapping(document, "the top level").items():
        key = name.casefold()
        if key in _SECTIONS:
            for each, its_value in _mapping(value, name).items():
                if (key, each.casefold()) != (_CLIENT, _SKIP):  # etcd never checks the address of a client.
                    yield _in_section(name, each, its_value)
        elif key == _DISCOVERY:
            yield from _of_discovery(name, _mapping(value, name))
        elif key not in _GO_FIELDS:
            yield _at_top(name, value)
        elif _is_set(value):
            raise ConfigurationError(f"{name} is not supported: use etcd's documented key {_GO_FIELDS[key]}")


def _at_top(name: str, value: object) -> Entry:
    key = name.casefold()
    flag = flag_named(key.replace("catch-up", "catchup"))
    # etcd reads the key that skips a check at the top level only with `experimental-`.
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


def _of_discovery(name: str, section: Mapping[str, object]) -> Iterator[Entry]:
    """Yield the endpoints. All other keys of the section have no effect without them."""
    clients = [_mapping(value, f"{name}.{key}") for key, value in section.items() if key.casefold() == "client"]
    for part in (section, *clients):
        for key, value in part.items():
            if key.casefold().endswith("endpoints"):
                yield Entry(f"{name}.{key}", value, "discovery-endpoints")


def _is_set(value: object) -> bool:
    """Return whether a value differs from Go's zero, which programs write for each field that they leave out."""
    if isinstance(value, dict):
        # The members of a set are keys with an empty mapping.
        return any(each == {} or bool(each) for each in value.values()) and value.keys() != {"*"}
    return bool(value)


def _mapping(value: object, name: str) -> dict[str, object]:
    if value is not None and not isinstance(value, dict):
        raise ConfigurationError(f"{name} is not a mapping: expected lines such as `name: value`")
    return {str(key): each for key, each in (value or {}).items()}
