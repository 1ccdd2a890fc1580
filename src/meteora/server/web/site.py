"""A node's plain HTTP routes: probes, metrics, the status page and the JSON API.

The KV port serves all of them, or only probes and metrics with `--no-http-api`. The metrics port serves only probes and
metrics, and the Raft port none.
"""

from contextlib import AsyncExitStack

from meteora.rpc.host import longest_body_bytes
from meteora.server.local_member import LocalMember
from meteora.server.ports import Ports
from meteora.server.services.etcd.routes import ROUTES
from meteora.server.web.metrics import NodeMetrics
from meteora.server.web.peer_statuses import PeerStatuses
from meteora.server.web.probes import Probes, add_migration_probes
from meteora.server.web.recent import RecentWork
from meteora.server.web.status_page import StatusPage
from meteora.transport.dialler import Dialler
from meteora.transport.outgoing import GrpcTransport
from meteora.web import WebApplication

IGNORED_BODY_BYTES = 64 << 10
"""Maximum request body in bytes on the metrics port and the migration probes. Bodies are ignored, but some probes send
one.
"""


def migration_site() -> WebApplication:
    """Return the web application that serves probes during an in-place migration."""
    application = WebApplication(IGNORED_BODY_BYTES)
    add_migration_probes(application)
    return application


def serve_web(
    member: LocalMember,
    ports: Ports,
    parts: AsyncExitStack,
    *,
    metrics: NodeMetrics,
    probes: Probes,
    transport: GrpcTransport,
    dialler: Dialler,
) -> None:
    """Register the enabled routes on the ports. Closing `parts` calls `StatusPage.stop`."""
    config, node = member.config, member.node
    if ports.metrics is not None:
        in_the_clear = WebApplication(IGNORED_BODY_BYTES)
        probes.add_to(in_the_clear)
        metrics.add_to(in_the_clear)
        ports.metrics.serve_web(in_the_clear)
    application = WebApplication(longest_body_bytes(ports.kv_message_bytes), config.cors)
    ports.kv.serve_web(application, ROUTES, serves_calls=not config.no_http_api)
    probes.add_to(application)
    metrics.add_to(application)
    if config.no_http_api:
        return
    peers = PeerStatuses(dialler, lambda: member.gate.member_authorization)
    page = StatusPage(node, member.cluster.cluster_id, transport, RecentWork(node, ports.kv), peers)
    parts.push_async_callback(page.stop)
    member.tasks.run("sample for the status page", page.sample)
    page.add_to(application)
