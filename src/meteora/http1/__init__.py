"""HTTP/1.1 (RFC 9112) for browsers, probes and curl. It can share a port with HTTP/2.

h11 implements the protocol, and `connection` adds socket I/O and timeouts.

Rules:

- Every buffer that a client can fill must have a limit.
- A client that stalls in the middle of a request is disconnected. It is sent the reason if the protocol still allows a
  response.
"""

from meteora.http1.connection import Http1Connection, Http1Gateway

__all__ = ["Http1Connection", "Http1Gateway"]
