"""The users of a soak."""

from collections.abc import Sequence
from typing import Final

from bench.certificates import Certificates
from meteora.client import AsyncClient, Permission, end_of_prefix

ROOT_USER: Final = "root"
USER: Final = "soak"
PASSWORD: Final = "only for this run"

REQUEST_SECONDS: Final = 15.0
"""Longer than an election: a request that a retry covers does not fail."""


def client_of(user: str, addresses: Sequence[str], certificates: Certificates) -> AsyncClient:
    """Return a client that reads and watches at the first address."""
    tls = certificates.client_config()
    return AsyncClient(
        addresses, prefer=addresses[:1], timeout_seconds=REQUEST_SECONDS, tls=tls, username=user, password=PASSWORD
    )


async def enable_auth(root: AsyncClient) -> None:
    """Create both users, and let `USER` use the keys under `soak/`."""
    await root.add_role(USER)
    await root.grant_permission(USER, Permission("readwrite", b"soak/", end_of_prefix(b"soak/")))
    for name in (ROOT_USER, USER):
        await root.add_user(name, PASSWORD)
        await root.grant_role(name, name)
    await root.enable_users()
