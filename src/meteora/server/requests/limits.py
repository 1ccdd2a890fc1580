"""Size limits for keys, values and batches. Each violation raises an `InvalidRequest` that names the limit."""

from meteora.config import MAX_KEY_BYTES
from meteora.errors import InvalidRequest

MAX_BATCH_OPERATIONS = 1024
"""Maximum number of operations in one `Batch` call."""


class Limits:
    """The limits of one node."""

    def __init__(self, max_value_bytes: int) -> None:
        self.max_value_bytes = max_value_bytes

    def check_key(self, key: bytes) -> None:
        """Raise `InvalidRequest` for a key that is empty or too long."""
        if not 1 <= len(key) <= MAX_KEY_BYTES:
            raise InvalidRequest(f"a key must have 1 to {MAX_KEY_BYTES} bytes, this one has {len(key)}")

    def check_value(self, value: bytes) -> None:
        """Raise `InvalidRequest` for a value that is too large."""
        if len(value) > self.max_value_bytes:
            raise InvalidRequest(
                f"a value may have at most {self.max_value_bytes} bytes (--max-request-bytes), this one has "
                f"{len(value)}"
            )

    def check_batch(self, count: int) -> None:
        """Raise `InvalidRequest` for a batch of too many operations."""
        if count > MAX_BATCH_OPERATIONS:
            raise InvalidRequest(f"a batch may have at most {MAX_BATCH_OPERATIONS} operations, this one has {count}")
