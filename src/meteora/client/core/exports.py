"""Validation of export responses. A node with an older release ignores options that it does not know."""

from meteora.client.errors import NotSupported
from meteora.observability.logs import get_logger
from meteora.pb.maintenance_pb2 import ExportPart, ExportReq

_log = get_logger("client")


def ensure_options_honored(request: ExportReq, part: ExportPart) -> None:
    """Raise `NotSupported` if a chunk shows that the node ignored `revision` or `without_leased`."""
    if part.revision != request.revision:
        raise NotSupported("the node runs an earlier release, which can't export a past revision: use another node")
    if request.without_leased and not part.HasField("included_leased_keys"):
        raise NotSupported(
            "the node runs an earlier release, which omits keys with a lease only if a revision is given: pass the "
            "current revision, or use another node"
        )


def included_leased(request: ExportReq, last: ExportPart) -> int | None:
    """Return the number of exported keys with a lease; None if the node does not count them."""
    return last.included_leased_keys if request.revision or last.HasField("included_leased_keys") else None


def warn_of_leased(keys: int | None) -> None:
    """Log a warning about leased keys in an export. `keys` is their count, or None if unknown."""
    _log.warning(
        "the export may have keys with a lease" if keys is None else "the export has keys with a lease",
        keys="unknown" if keys is None else keys,
        remedy="a copy of such a key never expires: omit these keys with without_leased=True",
    )
