"""Request ids in call metadata, for APIs whose write messages have no field for them.

`meteora-request-id` consists of four decimal numbers separated by hyphens: client id, sequence, first outstanding
sequence, and a retry flag (1 or 0). They correspond to the fields of `meteora.kv.RequestId`.
"""

from typing import Final

from meteora.errors import InvalidRequest
from meteora.state.command import RequestId

REQUEST_ID_KEY: Final = "meteora-request-id"

_END: Final = 1 << 64

_MAX_BYTES: Final = 64
"""Maximum length of an id in bytes: enough for three 64-bit numbers, the flag and the hyphens."""


def parse_request_id(text: bytes) -> RequestId:
    """Parse a `meteora-request-id` value. Raises `InvalidRequest` if it is malformed."""
    parts = text.split(b"-")
    if len(parts) == len(RequestId._fields) and len(text) <= _MAX_BYTES and all(part.isdigit() for part in parts):
        client_id, sequence, first_outstanding, retry = int(parts[0]), int(parts[1]), int(parts[2]), parts[3]
        if client_id and sequence and max(client_id, sequence, first_outstanding) < _END and retry in (b"0", b"1"):
            return tuple.__new__(RequestId, (client_id, sequence, first_outstanding, retry == b"1"))
    shown = text[:100].decode("latin-1")
    raise InvalidRequest(f"{REQUEST_ID_KEY} is {shown!r}: expected CLIENT_ID-SEQUENCE-FIRST_OUTSTANDING-RETRY")
