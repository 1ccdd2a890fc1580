"""The metrics of `meteora archive`, and the small server that exports them."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from prometheus_client import start_http_server

from meteora.addresses import parse_address
from meteora.errors import AddressInUse
from meteora.observability.metrics import Exposition, Kind, Metric, Sample

LAG: Final = Metric(
    "meteora_archive_lag_seconds",
    Kind.GAUGE,
    "Seconds of recent writes that may be missing from the archive, or not restorable for lack of a base backup or "
    "user file.",
)
WRITER: Final = Metric("meteora_archive_writer", Kind.GAUGE, "1 if this archiver is the writer, else 0.")
FAILURES: Final = Metric(
    "meteora_archive_failures_total", Kind.COUNTER, "Cluster or storage errors after which the archiver retried."
)

ARCHIVE_METRICS: Final = (LAG, WRITER, FAILURES)


@contextmanager
def serving(address: str, read: Callable[[], Iterable[Sample]]) -> Iterator[None]:
    """Export the metrics at an address, from a thread. Raises `ConfigurationError` or `AddressInUse`."""
    host, port = parse_address(address)
    try:
        server, thread = start_http_server(port, host, Exposition(read, ARCHIVE_METRICS).registry)
    except OSError as error:
        raise AddressInUse(f"can't listen on {address}: {error.strerror}") from error
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
