"""Live copying between etcd and Meteora, for the `import` and `export` commands."""

import asyncio
import functools
import signal
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from meteora.cli.exit_status import SUCCESS
from meteora.cli.output import plural, warn, write_result
from meteora.cli.parameters import TEXT, Location
from meteora.cli.passwords import password_of
from meteora.errors import RequestError, Unauthenticated

if TYPE_CHECKING:
    from meteora.client import AsyncClient, Client
    from meteora.migrate.copying import Copied
    from meteora.migrate.etcd_store import EtcdStore


class Etcd(NamedTuple):
    """Connection options for an etcd cluster."""

    endpoints: str
    ca_file: Path | None
    cert_file: Path | None
    key_file: Path | None
    username: str | None
    password_file: Path | None

    def open(self) -> "EtcdStore":
        """Return an `EtcdStore` for this cluster. Raise `ConfigurationError` for invalid options."""
        from meteora.client import AsyncClient, TlsConfig  # noqa: PLC0415  slow import
        from meteora.migrate.copying import store_of  # noqa: PLC0415

        tls = TlsConfig(ca_file=self.ca_file, cert_file=self.cert_file, key_file=self.key_file)
        password = None if self.username is None else password_of(self.username, self.password_file)
        given_tls = None if tls == TlsConfig() else tls
        return store_of(AsyncClient(self.endpoints, username=self.username, password=password, tls=given_tls), warn)


def with_etcd(option: str, meaning: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Add etcd connection options to a command, and pass them as `etcd` (None if `option` is not given).

    `option` is the flag for the endpoints, and `meaning` is its help text. The --etcd-* flags configure TLS and login.
    """

    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(command)
        def with_options(*arguments: Any, **options: Any) -> Any:
            etcd = Etcd(**{name: options.pop(f"etcd_{name}") for name in Etcd._fields})
            source = click.get_current_context().get_parameter_source("etcd_endpoints")
            if not etcd.endpoints and source is click.core.ParameterSource.COMMANDLINE:
                # Probably an unset variable in a script, which would mistake success for a completed copy.
                raise click.UsageError(f"{option} is empty: specify etcd's HOST:PORT")
            try:
                return command(*arguments, etcd=etcd if etcd.endpoints else None, **options)
            except Unauthenticated as error:
                if not etcd.endpoints:
                    raise
                advice = "Log in to etcd with --etcd-user and --etcd-password-file, and to Meteora with --user"
                raise Unauthenticated(f"{error}. {advice}") from None

        file = Location(path_type=Path, dir_okay=False)
        for each in (
            click.option(
                "--etcd-password-file", metavar="FILE", type=file, help="File whose first line is the etcd password."
            ),
            click.option("--etcd-user", "etcd_username", metavar="NAME", type=TEXT, help="User name for etcd."),
            click.option("--etcd-key", "etcd_key_file", metavar="FILE", type=file, help="Private key for --etcd-cert."),
            click.option(
                "--etcd-cert", "etcd_cert_file", metavar="FILE", type=file, help="Client certificate for etcd."
            ),
            click.option("--etcd-cacert", "etcd_ca_file", metavar="FILE", type=file, help="CA certificate for etcd."),
            click.option(option, "etcd_endpoints", metavar="HOST:PORT[,...]", type=TEXT, default="", help=meaning),
        ):
            with_options = each(with_options)
        return with_options

    return decorate


async def copy_from(etcd: Etcd, client: "AsyncClient") -> int:
    """Mirror etcd into the client's cluster until SIGINT or SIGTERM."""
    from meteora.migrate.copying import store_of  # noqa: PLC0415
    from meteora.migrate.targets import MeteoraTarget  # noqa: PLC0415  slow import

    cluster = store_of(client, warn)
    return await _copy(etcd.open(), cluster, MeteoraTarget(cluster))


async def copy_to(etcd: Etcd, client: "Client") -> int:
    """Mirror the client's cluster into an empty etcd until SIGINT or SIGTERM."""
    from meteora.migrate.copying import store_of  # noqa: PLC0415
    from meteora.migrate.targets import EtcdTarget  # noqa: PLC0415  slow import

    store = etcd.open()
    target = EtcdTarget(store)
    await target.ensure_empty()
    return await _copy(store_of(client, warn), store, target)


async def _copy(source: "EtcdStore", target_store: "EtcdStore", target: Any) -> int:
    from meteora.migrate.copying import Copier  # noqa: PLC0415  slow import

    stopped, loop = asyncio.Event(), asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, _stop, stopped)
    copier = Copier(source, target, target_store, warn)
    try:
        revision = await copier.run(stopped, _report_initial_copy)
    except RequestError as error:
        raise type(error)(f"{error}; the copy is not complete") from None
    finally:
        await source.close()
        await target_store.close()
    click.echo(f"compared {plural(copier.compared_keys, 'key')}: the copy equals the source", err=True)
    write_result(f"the last revision copied is {revision}", last_revision=revision)
    return SUCCESS


def _stop(stopped: asyncio.Event) -> None:
    if stopped.is_set():
        # A second signal aborts the command immediately.
        warn("the copy was not compared with its source, and may not be complete")
        raise KeyboardInterrupt
    stopped.set()


def _report_initial_copy(copied: "Copied") -> None:
    write_result(
        f"copied {plural(copied.keys, 'key')} and {plural(copied.leases, 'lease')} at revision {copied.revision}",
        keys=copied.keys,
        leases=copied.leases,
        revision=copied.revision,
    )
    click.echo("copying further changes; stop the source cluster's clients, then press Ctrl-C", err=True)
