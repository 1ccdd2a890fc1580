"""A TCP proxy that delays, cuts and breaks connections between real processes."""

from meteora.embedded.proxy import RETRANSMISSION_SECONDS, Proxy

__all__ = ["RETRANSMISSION_SECONDS", "Proxy"]
