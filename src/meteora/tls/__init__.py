"""TLS: certificates that the node reloads when they change, and a layer between a socket and a protocol.

`certificates` loads and checks the files of one port and makes contexts of them (`contexts`); `self_signed` makes
certificates for a first try. `layer` is one connection. `incoming` and `outgoing` decide which peers this end accepts.
`hosts` compares a certificate with a host. `failure` says why a connection failed, and `counters` counts the
failures.

Rule: no key, and nothing that is made of a key, is ever part of a message, a log line or a `repr`.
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
