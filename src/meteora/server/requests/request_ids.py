"""Request ids in the metadata of a call: for writes by APIs whose messages have no field for them.

`meteora-request-id` has client id, sequence, first outstanding sequence, and 1 for a retry, else 0: decimal numbers
with hyphens between them, which mean the same as the fields of `meteora.kv.RequestId`.
"""

import re
from typing import Final

from meteora.errors import InvalidRequest
from meteora.state.command import RequestId

REQUEST_ID_KEY: Final = "meteora-request-id"

_FORM: Final = re.compile(r"([1-9]\d{0,19})-([1-9]\d{0,19})-(\d{1,20})-([01])", re.ASCII)


def parse_request_id(text: str) -> RequestId:
    """Return the id that a value of `meteora-request-id` means. Raise `InvalidRequest` if it is malformed."""
    match = _FORM.fullmatch(text)
    if match is not None:
        client_id, sequence, first_outstanding = int(match[1]), int(match[2]), int(match[3])
        if (client_id | sequence | first_outstanding) < 1 << 64:
            return RequestId(client_id, sequence, first_outstanding, match[4] == "1")
    raise InvalidRequest(f"{REQUEST_ID_KEY} is {text[:100]!r}: write CLIENT_ID-SEQUENCE-FIRST_OUTSTANDING-RETRY")
