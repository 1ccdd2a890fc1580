"""Translation of etcd's flags into `meteora start` options."""

import math
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

from meteora.addresses import Url, parse_client_url, parse_url
from meteora.cli.etcd.flags import (
    AS_GIVEN,
    CLIENT_TLS,
    CONVERTED,
    DISCOVERY,
    FEATURE_GATES,
    IGNORED,
    LOG_OUTPUTS,
    PEER_TLS,
    REFUSED,
    WAL_DIRECTORY,
)
from meteora.cli.etcd.sources import TRUTHS
from meteora.config import BCRYPT_COST, DEFAULT_MAX_TXN_OPS, HIGHEST_MAX_REQUEST_BYTES, HIGHEST_MAX_TXN_OPS
from meteora.durations import parse_duration
from meteora.errors import ConfigurationError
from meteora.retention import UNTIL_COMPACT

ETCD_QUOTA_BYTES: Final = 2 << 30
"""The default of etcd's --quota-backend-bytes."""

_PEER_URL: Final = "http://localhost:2380"
_CLIENT_URL: Final = "http://localhost:2379"
_JWT_TTL: Final = "5m"
_SOURCE_GATE: Final = "SetMemberLocalAddr"

_STANDARD_ERROR: Final = ("default", "stderr", "/dev/stderr")
_OTHER_STREAMS: Final = ("stdout", "/dev/stdout", "systemd/journal")

_HIGHEST: Final = {"max-request-bytes": HIGHEST_MAX_REQUEST_BYTES, "max-txn-ops": HIGHEST_MAX_TXN_OPS}
"""Caps for limits that are unbounded in etcd. Higher values are clamped."""

_LOG_LEVELS: Final = {"warn": "warning", "dpanic": "error", "panic": "error", "fatal": "error"}

Flags = Mapping[str, str]
_Settings = Iterator[tuple[str, object]]


class Translation(NamedTuple):
    """Node settings as strings, keyed by option name."""

    given: dict[str, str]
    defaults: dict[str, str]
    """Defaults for etcd compatibility, used when neither etcd's flags nor Meteora's configuration set a value."""
    warnings: list[str]


def translate(flags: Flags) -> Translation:
    """Return the settings for etcd's flags. Raise `ConfigurationError` if a flag is refused or fails to parse."""
    _ensure_none_refused(flags)
    ignored = ", ".join(f"--{flag}" for flag in flags if flag in {*IGNORED, *REFUSED})
    warnings = [f"these etcd flags have no effect in Meteora: {ignored}"] if ignored else []
    warnings += _differences(flags)
    peer_urls = _own_peer_urls(flags)
    if len(peer_urls) > 1:
        warnings.append(f"only one peer URL is supported: this node advertises {peer_urls[0]}")
    if len({urls[0].is_tls for urls in (peer_urls, *_members(flags).values()) if urls}) > 1:
        warnings.append("the peer URLs mix http and https: this node reaches only members with its own scheme")
    if unused := _unused_tls(flags, peer_urls):
        warnings.append(
            f"these flags have no effect, as in etcd: {', '.join(f'--{flag} {why}' for flag, why in unused.items())}"
        )
    flags = {flag: value for flag, value in flags.items() if flag not in unused}
    given: dict[str, object] = {key: flags[flag] for flag, key in AS_GIVEN.items() if flag in flags}
    given |= dict((*_addresses(flags, peer_urls), *_access(flags), *_times(flags), *_storage(flags), *_logs(flags)))
    given |= dict((*_tokens(flags), *_limits(flags)))
    return Translation({key: str(value) for key, value in given.items()}, _defaults(flags), warnings)


def with_etcd_flag_names(message: str) -> str:
    """Replace Meteora's option names in a message with the corresponding etcd flags."""
    flags = {key: flag for flag, key in reversed({**AS_GIVEN, **CONVERTED}.items())}
    return re.sub(r"(?<=--)[a-z-]+", lambda key: flags.get(key[0], key[0]), message)


def migration_blockers(flags: Flags, environment: Mapping[str, str]) -> Iterator[str]:
    """Yield a message, with a fix, for each setting that is known to risk data loss in an in-place migration."""
    if flags.get("enable-v2") == "true":
        yield (
            "--enable-v2 is set, but Meteora has no v2 API and migrates no v2 keys: move those clients and keys to "
            "the v3 API, and remove the flag"
        )
    if environment.get("ETCD_DISASTER_RECOVERY", "").lower() in {"yes", "true", "1"}:
        yield (
            "ETCD_DISASTER_RECOVERY is on, so Bitnami's scripts replace the data with the last snapshot when there "
            "is no quorum, as during a migration: turn it off on all members first"
        )


def log_files(flags: Flags) -> tuple[Path, ...]:
    """Return the files in --log-outputs."""
    names = (each.removeprefix("file://") for each in _items(flags, LOG_OUTPUTS))
    return tuple(dict.fromkeys(Path(name) for name in names if name not in (*_STANDARD_ERROR, *_OTHER_STREAMS)))


def peer_source_host(flags: Flags) -> str | None:
    """Return the IP address from which etcd would connect to its peers; None if the system chooses it."""
    if _gates(flags).get(_SOURCE_GATE):
        for url in sorted(_urls(flags, "initial-advertise-peer-urls"), key=str):
            with suppress(ValueError):
                address = ip_address(url.address.host)
                if not (address.is_loopback or address.is_unspecified):
                    return str(address)
    return None


def _gates(flags: Flags) -> dict[str, bool]:
    gates = (item.partition("=") for item in _items(flags, FEATURE_GATES))
    return {name.strip(): TRUTHS.get(value.strip().lower()) == "true" for name, _, value in gates}


def _ensure_none_refused(flags: Flags) -> None:
    for flag, (reason, harmless) in REFUSED.items():
        # Allow --peer-client-* if it names the same file as the corresponding --peer-* flag.
        is_repeated = flag.startswith("peer-client-") and flags.get(flag) == flags.get(flag.replace("client-", ""))
        if flag in flags and not is_repeated and not re.fullmatch(harmless, flags[flag]):
            raise ConfigurationError(f"--{flag} is not supported: {reason}")


def _differences(flags: Flags) -> Iterator[str]:
    """Yield warnings about JWTs, --wal-dir, feature gates, log outputs and limits that differ from etcd."""
    if _jwt_options(flags):
        yield "--auth-token selects JWTs, but this node issues its own tokens, valid for the ttl after their last use"
    if WAL_DIRECTORY in flags:
        yield "this node keeps its log in --data-dir, not in --wal-dir: that disk needs a fast fsync"
    if gates := [name for name in _gates(flags) if name != _SOURCE_GATE]:
        yield f"these feature gates have no effect in Meteora: {', '.join(gates)}"
    if streams := [name for name in _items(flags, LOG_OUTPUTS) if name in _OTHER_STREAMS]:
        yield f"this node logs to standard error in place of {', '.join(streams)}"
    for flag, highest in _HIGHEST.items():
        if _number(flags, flag) > highest:
            yield f"--{flag} is capped at {highest}, the supported maximum"


def _defaults(flags: Flags) -> dict[str, str]:
    name, election_seconds = flags.get("name", "default"), _number(flags, "election-timeout", 1000) / 1000
    return {
        "name": name,
        "data-directory": f"{name}.etcd",
        "listen-client-urls": _CLIENT_URL,
        "listen-peer-urls": _PEER_URL,
        "initial-cluster-state": "new",
        "election-timeout-seconds": "1",
        "request-timeout-seconds": str(5 + 2 * election_seconds),
        "quota-bytes": str(ETCD_QUOTA_BYTES),
        "history": UNTIL_COMPACT,
        "etcd-metrics": "true",
        "etcd-snapshots": "true",
        "bcrypt-cost": str(BCRYPT_COST.minimum),
        "log-format": "json",
    }


def _own_peer_urls(flags: Flags) -> list[Url]:
    """Return this node's candidate peer URLs, those in --initial-cluster first. Empty means use the default."""
    listed = _members(flags).get(flags.get("name", "default"), [])
    urls = _urls(flags, "initial-advertise-peer-urls") or listed
    if not urls and any(not url.address.port for url in _urls(flags, "listen-peer-urls")):
        return [parse_url(_PEER_URL)]
    urls = sorted(urls, key=lambda url: (url not in listed, url))
    listened = _urls(flags, "listen-peer-urls")
    if listened and all(url.is_tls for url in listened):
        # The --initial-* flags may date from before TLS was enabled.
        return [url._replace(is_tls=True) for url in urls]
    return urls


def _members(flags: Flags) -> dict[str, list[Url]]:
    """Return the sorted peer URLs of each member in --initial-cluster."""
    members: dict[str, list[Url]] = {}
    for entry in _items(flags, "initial-cluster"):
        name, _, url = entry.rpartition("=")
        # `etcdctl member add` lists unstarted members without a name.
        members.setdefault(name.strip() or url, []).append(_url("initial-cluster", url))
    return {name: sorted(urls) for name, urls in members.items()}


def _addresses(flags: Flags, peer_urls: list[Url]) -> _Settings:
    if peer_urls:
        yield "advertise-peer-url", peer_urls[0]
    if not flags.keys().isdisjoint(DISCOVERY):
        # A member that has lost its data must not bootstrap a new cluster.
        yield "initial-cluster-state", "existing"
    members = _members(flags)
    is_alone = members.keys() == {flags.get("name", "default")} or members == {"default": [parse_url(_PEER_URL)]}
    if members and not is_alone:
        # Sort the list: its first node bootstraps the cluster, and etcd allows a different order on each member.
        yield "initial-cluster", ",".join(sorted(str(urls[0].address) for urls in members.values()))


def _unused_tls(flags: Flags, peer_urls: list[Url]) -> dict[str, str]:
    """Return the TLS flags that have no effect, with reasons. A URL's scheme determines whether it uses TLS."""
    listened = ("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls")
    clients = [url for flag in listened for url in _urls(flags, flag)]
    peers = [*_urls(flags, "listen-peer-urls"), *peer_urls[:1]]
    unused: dict[str, str] = {}
    for group, urls, prefix in ((CLIENT_TLS, clients, ""), (PEER_TLS, peers, "peer-")):
        if not any(url.is_tls for url in urls):
            unused |= dict.fromkeys(group, "(none of the URLs it applies to uses https)")
        elif f"{prefix}cert-file" in flags:
            unused[f"{prefix}auto-tls"] = "(a certificate is configured)"
    return {flag: why for flag, why in unused.items() if flags.get(flag, "false") != "false"}


def _access(flags: Flags) -> _Settings:
    if flags.get("client-cert-auth") == "true":
        yield "cert-users", "true"
    if flags.get("enable-grpc-gateway") == "false":
        yield "no-http-api", "true"
    # etcd falls back to its default for an invalid cost. Meteora also does so for a cost below that default.
    if BCRYPT_COST.minimum <= (cost := _number(flags, "bcrypt-cost")) <= BCRYPT_COST.maximum:
        yield "bcrypt-cost", cost
    if "peer-cert-file" in flags:
        yield "peer-host-check", "outgoing" if flags.get("peer-skip-client-san-verification") == "true" else "both"
    for side in ("client", "peer"):
        names = [f"CN={name}" for name in _names(flags, f"{side}-cert-allowed-cn")]
        hosts = [f"HOST={name}" for name in _names(flags, f"{side}-cert-allowed-hostname")]
        if names and hosts:
            raise ConfigurationError(
                f"--{side}-cert-allowed-cn and --{side}-cert-allowed-hostname are mutually exclusive"
            )
        if names or hosts:
            yield f"{side}-allowed-names", ",".join(names or hosts)


def _jwt_options(flags: Flags) -> dict[str, str]:
    """Return the JWT options in --auth-token, or an empty dict for simple tokens.

    Raise `ConfigurationError` for an unknown token type, or for JWT options that are malformed or have no signing key.
    """
    kind, *items = flags.get("auth-token", "simple").split(",")
    if kind == "simple":
        return {}
    if kind != "jwt" or any(item.count("=") != 1 for item in items):
        raise ConfigurationError("--auth-token has an unknown form: expected simple, or jwt,priv-key=FILE,ttl=TIME")
    options = dict(item.split("=") for item in items)
    if not options.get("priv-key"):
        raise ConfigurationError(
            "--auth-token without priv-key is not supported: a node can't check JWTs that another program has signed"
        )
    return options


def _tokens(flags: Flags) -> _Settings:
    if options := _jwt_options(flags):
        yield "auth-token-ttl-seconds", _duration("auth-token", options.get("ttl") or _JWT_TTL)
    elif seconds := _number(flags, "auth-token-ttl"):
        yield "auth-token-ttl-seconds", seconds


def _limits(flags: Flags) -> _Settings:
    if "max-request-bytes" in flags:
        yield "max-request-bytes", min(_number(flags, "max-request-bytes"), HIGHEST_MAX_REQUEST_BYTES)
    if "max-txn-ops" in flags:
        # Meteora's own client needs at least the default.
        yield "max-txn-ops", min(max(_number(flags, "max-txn-ops"), DEFAULT_MAX_TXN_OPS), HIGHEST_MAX_TXN_OPS)


def _times(flags: Flags) -> _Settings:
    for flag in ("heartbeat-interval", "election-timeout"):
        if flag in flags:
            yield CONVERTED[flag], _number(flags, flag) / 1000
    if seconds := _seconds(flags, "watch-progress-notify-interval"):
        yield "watch-progress-seconds", seconds


def _storage(flags: Flags) -> _Settings:
    if quota_bytes := _number(flags, "quota-backend-bytes"):
        yield "quota-bytes", max(quota_bytes, 0)
    mode, retention = flags.get("auto-compaction-mode", "periodic"), "auto-compaction-retention"
    if mode not in {"periodic", "revision"}:
        raise ConfigurationError(f"--auto-compaction-mode is {mode!r}: expected periodic or revision")
    if flags.get(retention, "").isdecimal():
        if count := flags[retention].lstrip("0"):
            yield "history", f"{count}{'rev' if mode == 'revision' else 'h'}"
    elif (seconds := _seconds(flags, retention)) and mode == "revision":
        # In revision mode, etcd interprets a duration's nanoseconds as a revision count.
        yield "history", f"{math.ceil(seconds * 1e9)}rev"
    elif seconds:
        yield "history", flags[retention] if seconds >= 1 else "1s"


def _logs(flags: Flags) -> _Settings:
    if level := flags.get("log-level", "").lower():
        yield "log-level", _LOG_LEVELS.get(level, level)
    if form := flags.get("log-format"):
        yield "log-format", "text" if form == "console" else form


def _items(flags: Flags, flag: str) -> list[str]:
    return [item.strip() for item in flags.get(flag, "").split(",") if item.strip()]


def _names(flags: Flags, flag: str) -> list[str]:
    names = flags[flag].split(",") if flag in flags else []
    if any(not name or name != name.strip() for name in names):
        raise ConfigurationError(
            f"--{flag} is {flags[flag]!r}: etcd takes spaces around a name and empty names literally, so remove them"
        )
    return names


def _urls(flags: Flags, flag: str) -> list[Url]:
    return [_url(flag, item) for item in _items(flags, flag)]


def _url(flag: str, text: str) -> Url:
    try:
        if flag.startswith(("listen-client", "listen-metrics")):
            return parse_client_url(text)
        return parse_url(text, min_port=0 if flag.startswith("listen") else 1)
    except ConfigurationError as error:
        raise ConfigurationError(f"--{flag} {error}") from None


def _number(flags: Flags, flag: str, default: int = 0) -> int:
    text = flags.get(flag, str(default))
    if not re.fullmatch(r"[-+]?(0x[0-9a-fA-F]{1,16}|0[0-7]{0,21}|[1-9](_?[0-9]){0,19})", text):
        raise ConfigurationError(f"--{flag} is {text!r}: expected a whole number")
    # Go reads a number with a leading zero as octal.
    return int(text, 8 if re.match(r"[-+]?0[0-7]", text) else 0)


def _seconds(flags: Flags, flag: str) -> float:
    return _duration(flag, flags.get(flag, "0"))


def _duration(flag: str, text: str) -> float:
    try:
        return parse_duration(text)
    except ValueError as error:
        raise ConfigurationError(f"--{flag} {error}") from None
