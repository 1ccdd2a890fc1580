"""TLS: automatically reloaded certificates, and a layer between a socket and a protocol.

`certificates` loads and validates a port's files, and `contexts` builds SSL contexts from them. `self_signed` generates
certificates for trying Meteora out. `layer` handles one connection. `incoming` and `outgoing` decide which peers to
accept. `hosts` matches a certificate against a host. `failure` explains connection failures, and `counters` holds a
port's metrics.

Rule: private keys and secrets derived from them must not appear in a message, a log line or a `repr`.
"""

from meteora.tls.certificates import Certificates, TlsFiles
from meteora.tls.counters import Refusal, TlsCounters
from meteora.tls.failure import TlsFailure
from meteora.tls.incoming import IncomingTls
from meteora.tls.layer import TlsLayer
from meteora.tls.outgoing import OutgoingTls
from meteora.tls.peer_certificate import PeerCertificate

__all__ = [
    "Certificates",
    "IncomingTls",
    "OutgoingTls",
    "PeerCertificate",
    "Refusal",
    "TlsCounters",
    "TlsFailure",
    "TlsFiles",
    "TlsLayer",
]
