"""Key prefixes: their ranges, relative names, and the warning about a missing separator."""

from meteora.client.core.arguments import as_bytes, key_text
from meteora.client.core.program_warnings import warn
from meteora.client.users import end_of_prefix


class Prefix(bytes):
    """A prefix exactly as the application passed it. The client adds no separator."""

    __slots__ = ()

    @property
    def first_key(self) -> bytes:
        """The start of the prefix's range. etcd's API does not allow an empty key."""
        return bytes(self) or b"\x00"

    @property
    def end(self) -> bytes:
        """The exclusive end of the prefix's range."""
        return end_of_prefix(self)

    def key(self, name: str) -> bytes:
        """Return the full key for a name under this prefix."""
        return self + as_bytes(name)

    def name(self, key: bytes | str) -> str:
        """Return a key without the prefix."""
        return key_text(as_bytes(key)[len(self) :])


def state_prefix(given: bytes | str) -> Prefix:
    """Convert the prefix of a mirror or shared state. An empty one means the whole store."""
    return _converted(given, "'carts/1' also covers the keys of 'carts/12'", may_be_empty=True)


def queue_prefix(given: bytes | str) -> Prefix:
    """Convert the prefix of a queue."""
    return _converted(given, "take('mail') also takes and deletes the keys of 'mail2/'", may_be_empty=False)


def _converted(given: bytes | str, example: str, *, may_be_empty: bool) -> Prefix:
    prefix = Prefix(as_bytes(given))
    if key_text(prefix)[-1:].isalnum() or not (prefix or may_be_empty):
        # Omit the prefix: Python prints and caches each distinct warning, and there may be one prefix per customer.
        warn(f"this prefix ends without a separator, such as a slash: for example, {example}")
    return prefix
