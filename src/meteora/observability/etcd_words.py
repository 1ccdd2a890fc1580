"""etcd's words for the events that installers wait for in its log.

Bitnami's image starts a member on trial, and reads its log until a line says whether it still belongs to its cluster.
If it does not, the image deletes the data directory. So only a sure sign may have the words for that.
"""

import json
from typing import Final

_REMOVED: Final = {"error": "the member has been permanently removed from the cluster"}

_FIELDS: Final[dict[tuple[str, str | None], object]] = {
    ("peer connected", None): {"note": "established TCP streaming connection with remote peer"},
    ("rejected by peer", "removed-sender"): _REMOVED,
    ("rejected by peer", "removed-long-ago"): _REMOVED,
    ("rejected by peer", "foreign-cluster"): {"error": "cluster ID mismatch"},
    ("this node was removed, and joins again", None): _REMOVED,
    ("the data is damaged: the node stops", None): {"etcd": {"level": "fatal"}},
}
"""By the name and the reason of an event: a further field of its line."""


def with_etcd_words(line: str, event: str, reason: object) -> str:
    """Return a line of JSON with etcd's words for its event, if there are any. Scripts expect no space in the field."""
    field = _FIELDS.get((event, None if reason is None else str(reason)))
    return line if field is None else f"{line[:-1]}, {json.dumps(field, separators=(',', ':'))[1:]}"
