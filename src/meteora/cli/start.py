"""The command that runs a node. Its options are the settings that `NodeConfig` declares."""

import os
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from typing import Any, Final

import click

from meteora.cli.exit_status import SUCCESS
from meteora.cli.help_text import examples
from meteora.cli.node_options import node_config, warnings_of, with_node_options
from meteora.config import NodeConfig
from meteora.errors import MAJORITY_ADVICE, ClaimedByOtherCluster, Corruption, DirectoryDamaged, StateDiverged
from meteora.imports import without_collection
from meteora.observability.logs import quieten_grpc

_DATA_LOSS_ERRORS: Final = (ClaimedByOtherCluster, Corruption, DirectoryDamaged, StateDiverged)
"""Errors that mean that the member's data is lost or unusable."""

_GROUPS: Final = {
    "Node": "config id name address *-port data-directory",
    "Cluster": "peer-raft-address initial-* learner enable-auto-leaving auto-replace",
    "Listeners": "advertise-* listen-* no-http-api cors",
    "Storage": "quota-bytes history min-free-bytes etcd-snapshots",
    "Requests and limits": "max-* no-forward request-* watch-*",
    "Raft": "heartbeat-* election-* lease-reads snapshot-*",
    "TLS": "*-file *auto-tls client-* peer-* tls-* cipher-suites",
    "Authentication": "auth-* bcrypt-cost cert-users",
    "Logs and metrics": "*log* *metrics*",
    "Other options": "*",
}
"""Help headings, each with glob patterns for its long option names. The first match wins."""


class _GroupedOptions(click.Command):
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        left = {max(each.opts, key=len).removeprefix("--"): each for each in self.get_params(ctx)}
        for heading, patterns in _GROUPS.items():
            names = [name for name in left if any(fnmatchcase(name, each) for each in patterns.split())]
            with formatter.section(heading):
                formatter.write_dl([row for name in names if (row := left.pop(name).get_help_record(ctx))])


@click.command(
    cls=_GroupedOptions,
    epilog=examples(
        "meteora start",
        "meteora start -i 1 -r 7001 -k 5001 -d /tmp/meteora/1",
        "meteora start -i 2 -r 7002 -k 5002 -d /tmp/meteora/2 -p 0.0.0.0:7001",
        "meteora start --config /etc/meteora.toml",
        "METEORA_ID=3 METEORA_PEER_RAFT_ADDRESS=10.0.0.1:7000 meteora start",
    ),
)
@with_node_options
@click.pass_context
def start(context: click.Context, /, **_options: Any) -> int:
    """Run a node until SIGINT or SIGTERM.

    Without --peer-raft-address or --initial-cluster, a node with an empty data directory bootstraps a single-node
    cluster by default. A node with existing data resumes from it.

    Each node setting can also come from an environment variable, such as METEORA_RAFT_PORT, or from the --config TOML
    file, as in raft-port = 7001. Options override variables, and variables override the file.

    Sizes and durations accept units, as in --quota-bytes 16GiB or --auth-token-ttl-seconds 10m.
    """
    serve(node_config(context))
    return SUCCESS


def serve(config: NodeConfig, warnings: Sequence[str] | None = None, **hooks: Callable[[], None]) -> None:
    """Import the server and run a node. `hooks` are passed to `meteora.server.run`.

    The node logs `warnings` at startup. They default to the warnings about environment variables.
    """
    quieten_grpc()
    # Importing the server takes longer than a whole client command, so defer it until the settings are validated.
    with without_collection():
        from meteora.server import run  # noqa: PLC0415

    try:
        run(config, tuple(warnings_of(os.environ)) if warnings is None else warnings, **hooks)
    except _DATA_LOSS_ERRORS as loss:
        # These errors recommend replacing the member, which requires a leader.
        advice = f"{MAJORITY_ADVICE}. If no member has its data, restore a backup"
        raise type(loss)(f"{str(loss).removesuffix('.')}. {advice}") from loss
