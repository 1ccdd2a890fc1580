"""A node of an earlier release can't pass keys with a lease off as others."""

import pytest

from meteora.client.core.exports import ensure_options_honored, included_leased
from meteora.client.errors import NotSupported
from meteora.pb.maintenance_pb2 import ExportPart, ExportReq


def test_node_that_ignores_without_leased_is_refused() -> None:
    with pytest.raises(NotSupported, match="earlier release"):
        ensure_options_honored(ExportReq(without_leased=True), ExportPart())


def test_node_that_does_not_count_gives_no_number() -> None:
    assert included_leased(ExportReq(without_leased=False), ExportPart()) is None


def test_export_of_the_past_includes_none_on_any_release() -> None:
    assert included_leased(ExportReq(revision=3), ExportPart(revision=3, leased_keys=1)) == 0
