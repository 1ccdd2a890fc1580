"""Connection options shared by the client commands, and decorators that create a client from them."""

import asyncio
import functools
from collections.abc import Callable, Coroutine, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec

import click

from meteora.cli.parameters import TEXT, EnvironmentOption, Location, seconds
from meteora.cli.passwords import passwords_of
from meteora.imports import without_collection

if TYPE_CHECKING:
    from meteora.client import AsyncClient, Client

Arguments = ParamSpec("Arguments")

_CLIENT_SETTINGS: Final = ("endpoints", "prefer", "timeout_seconds", "username", "password")
"""Options passed to the client's constructor."""

_TLS_OPTIONS: Final = ("ca_file", "cert_file", "key_file", "server_name")
"""Options that form a `TlsConfig`."""


_PASSWORD_IN_USER_ERROR: Final = (
    "--user accepts only a name, because other processes can read a password on the command line. Use "
    "--password-file or METEORA_PASSWORD, or type the password at the prompt. Change the password that you just "
    "exposed."
)


def _tls_option(name: str, parameter: str, meaning: str) -> Callable[[Callable[..., int]], Callable[..., int]]:
    return click.option(
        name,
        parameter,
        cls=EnvironmentOption,
        metavar="FILE",
        type=Location(path_type=Path, dir_okay=False),
        envvar=f"METEORA_{name.removeprefix('--').upper()}",
        help=meaning,
    )


def with_client(command: "Callable[Concatenate[Client, Arguments], int]") -> Callable[..., int]:
    """Add the connection options to `command`, and pass it a client as its first argument."""
    return _of_cluster(_connected(command))


def _connected(command: "Callable[Concatenate[Client, Arguments], int]") -> Callable[..., int]:
    @functools.wraps(command)
    def connected(*arguments: Any, **options: Any) -> int:
        with without_collection():
            from meteora.client import Client  # noqa: PLC0415  slow import

        with Client(**_client_settings(options)) as client:
            return command(client, *arguments, **options)

    return connected


def with_anonymous_client(command: "Callable[Concatenate[Client, Arguments], int]") -> Callable[..., int]:
    """Decorate `command` like `with_client`, but do not log in or prompt for a password."""

    @with_client_options
    @functools.wraps(command)
    def anonymous(username: str | None, password_file: Path | None, **options: Any) -> int:  # noqa: ARG001
        return _connected(command)(username=None, password=None, **options)

    return anonymous


def with_async_client(
    command: "Callable[Concatenate[AsyncClient, Arguments], Coroutine[Any, Any, int]]",
) -> Callable[..., int]:
    """Decorate a coroutine function like `with_client`, passing it an `AsyncClient`."""

    @_of_cluster
    @functools.wraps(command)
    def connected(*arguments: Any, **options: Any) -> int:
        with without_collection():
            from meteora.client import AsyncClient  # noqa: PLC0415  slow import

        settings = _client_settings(options)

        async def run() -> int:
            async with AsyncClient(**settings) as client:
                return await command(client, *arguments, **options)

        return asyncio.run(run())

    return connected


def _client_settings(options: dict[str, Any]) -> dict[str, Any]:
    """Remove the client's arguments from the options of a command, and return them."""
    from meteora.client import TlsConfig  # noqa: PLC0415  slow import

    tls = TlsConfig(**{name: options.pop(name) for name in _TLS_OPTIONS})
    settings = {name: options.pop(name) for name in _CLIENT_SETTINGS}
    return {**settings, "tls": None if tls == TlsConfig() else tls}


def _of_cluster(command: Callable[..., int]) -> Callable[..., int]:
    """Add the connection options to `command`, and resolve the user's password before calling it."""

    @with_client_options
    @functools.wraps(command)
    def with_password(username: str | None, password_file: Path | None, **options: Any) -> int:
        if username is not None and ":" in username:
            # etcdctl accepts name:password. The error must not echo the password, because it may be logged.
            raise click.UsageError(_PASSWORD_IN_USER_ERROR)
        password = None
        if username is not None:
            password = _accepted(passwords_of(username, password_file), {**options, "username": username})
        return command(username=username, password=password, **options)

    return with_password


def _accepted(passwords: Sequence[str], options: dict[str, Any]) -> str:
    """Return the first candidate password that a node accepts, or else the first. A sole candidate is not tested."""
    if len(passwords) == 1:
        return passwords[0]
    with without_collection():
        from meteora.client import Client  # noqa: PLC0415  slow import
    from meteora.errors import PermissionDenied, Unauthenticated  # noqa: PLC0415

    for password in passwords:
        with Client(**_client_settings({**options, "password": password})) as client:
            try:
                client.get(b"\x00")
            except Unauthenticated:
                continue
            except PermissionDenied:
                pass
            return password
    return passwords[0]


def with_client_options(command: Callable[..., int]) -> Callable[..., int]:
    """Add the connection options to `command` without connecting, so that it can decide whether to connect."""
    address = click.option(
        "-a",
        "--address",
        "endpoints",
        cls=EnvironmentOption,
        type=TEXT,
        metavar="HOST:PORT[,...]",
        default="127.0.0.1:5000",
        envvar="METEORA_ENDPOINTS",
        show_default=True,
        show_envvar=True,
        help="Comma-separated KV addresses of one or more nodes. https:// enables TLS.",
    )
    prefer = click.option(
        "--prefer",
        cls=EnvironmentOption,
        type=TEXT,
        metavar="HOST:PORT[,...]",
        default="",
        envvar="METEORA_PREFER",
        help="KV addresses to try first for reads, watches and backups, such as a read replica.",
    )
    server_name = click.option(
        "--server-name",
        cls=EnvironmentOption,
        type=TEXT,
        metavar="NAME",
        envvar="METEORA_SERVER_NAME",
        help="Name to verify in server certificates, if it differs from the host in the address.",
    )
    timeout = click.option(
        "--timeout",
        "timeout_seconds",
        metavar="DURATION",
        type=seconds,
        default=5.0,
        show_default=True,
        help="Request timeout, including retries.",
    )
    user = click.option(
        "--user",
        "username",
        cls=EnvironmentOption,
        type=TEXT,
        metavar="NAME",
        envvar="METEORA_USER",
        help="User name for authentication. Prompts for the password unless METEORA_PASSWORD or --password-file "
        "is set.",
    )
    password_file = click.option(
        "--password-file",
        cls=EnvironmentOption,
        metavar="FILE",
        type=Location(path_type=Path, dir_okay=False, allow_dash=True),
        envvar="METEORA_PASSWORD_FILE",
        help="Read the user's password from the first line of FILE; - is stdin.",
    )

    tls = (
        _tls_option("--cacert", "ca_file", "Trusted CA certificate, or a node's own certificate. Enables TLS."),
        _tls_option("--cert", "cert_file", "Client certificate, for nodes that require one."),
        _tls_option("--key", "key_file", "Private key for --cert."),
    )
    for option in reversed((address, prefer, *tls, server_name, timeout, user, password_file)):
        command = option(command)
    return command
