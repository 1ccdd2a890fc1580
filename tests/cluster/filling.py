"""Fills real clusters until they refuse puts."""

from itertools import count
from random import Random

from meteora.client import Client, NoRoom, Put
from tests.polling import wait_until

PREFIX = b"filling/"
QUOTA_BYTES = 2 << 20
BATCH_BYTES = 200_000

WAIT_SECONDS = 60.0


def fill(client: Client, size_bytes: int, value_bytes: int, *, key_bytes: int = 8, lease: object = None) -> None:
    """Put keys and values that can't be compressed: about so many bytes, or until the cluster refuses."""
    random = Random(1)
    at_once = max(min(BATCH_BYTES // (key_bytes + value_bytes), 128), 1)
    for written_bytes in count(0, at_once * (key_bytes + value_bytes)):
        pairs = [(PREFIX + random.randbytes(key_bytes), random.randbytes(value_bytes)) for _ in range(at_once)]
        puts = [Put(key, value, lease=lease) for key, value in pairs]
        if written_bytes >= size_bytes or not is_accepted(client, *puts):
            return


def is_accepted(client: Client, *puts: Put) -> bool:
    try:
        client.transaction(*puts or [Put(b"probe", b"")])
    except NoRoom:
        return False
    return True


def wait_until_full(client: Client) -> None:
    wait_until(lambda: not is_accepted(client), "the cluster refuses puts", WAIT_SECONDS)


def wait_until_free(client: Client) -> None:
    """A refused put appends nothing, so the cluster stays idle."""
    wait_until(lambda: is_accepted(client), "the cluster accepts puts", WAIT_SECONDS)
