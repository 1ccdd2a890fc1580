"""The etcd log phrases that installers wait for.

Bitnami's image starts a member temporarily, and reads its log until a line shows whether it still belongs to its
cluster. If it does not, the image deletes the data directory. Only conclusive events may therefore carry those phrases.
"""

import json
from typing import Final

_REMOVED: Final = {"error": "the member has been permanently removed from the cluster"}

_FIELDS: Final[dict[tuple[str, str | None], object]] = {
    ("peer connected", None): {"note": "established TCP streaming connection with remote peer"},
    ("rejected by peer", "removed-sender"): _REMOVED,
    ("rejected by peer", "removed-long-ago"): _REMOVED,
    ("rejected by peer", "foreign-cluster"): {"error": "cluster ID mismatch"},
    ("this node was removed and is rejoining", None): _REMOVED,
    ("the data is corrupt: stopping the node", None): {"etcd": {"level": "fatal"}},
}
"""Extra JSON fields, keyed by event name and reason."""


def with_etcd_words(line: str, event: str, reason: object) -> str:
    """Append etcd's phrase for the event, if any, to a JSON line. Scripts expect compact JSON in that field."""
    field = _FIELDS.get((event, None if reason is None else str(reason)))
    return line if field is None else f"{line[:-1]}, {json.dumps(field, separators=(',', ':'))[1:]}"
