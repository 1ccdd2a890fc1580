"""Read-only startup checks on the files that etcd's flags refer to, for `meteora check-etcd`."""

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from meteora.config import NodeConfig
from meteora.errors import MeteoraError
from meteora.observability.sizes import size_text
from meteora.server.start.disk import etcd_trace_of
from meteora.server.start.plan import beside_etcd_error
from meteora.server.swap.forecast import Forecast
from meteora.server.swap.moving import missing_log_obstacle
from meteora.server.tls import open_tls
from meteora.storage import etcd_files
from meteora.storage.directory_checks import two_stores_error
from meteora.storage.directory_lock import store_of
from meteora.storage.disk_space import disk_space
from meteora.storage.identity import read_identity


def check_host(forecast: Forecast, config: NodeConfig) -> None:
    """Check one member's directories and certificates, and add the results to `forecast`. This call blocks."""
    root = config.data_directory
    try:
        if not root.exists() and not etcd_trace_of(config, root):
            forecast.unseen.append(f"the member's files, because {root} is not here: run this command on its host")
            return
        forecast.obstacles.extend(_obstacles_on_disk(config, forecast.space_bytes))
        with TemporaryDirectory() as scratch:
            open_tls(config, Path(scratch))
    except OSError as error:
        forecast.unseen.append(f"the member's files ({error}): run this command as etcd's user")
    except MeteoraError as error:
        forecast.obstacles.append(str(error))


def _obstacles_on_disk(config: NodeConfig, space_bytes: int) -> Iterator[str]:
    root = config.data_directory
    if not etcd_files.has_etcd_data(root):
        trace = etcd_trace_of(config, root)
        is_elsewhere = trace and not etcd_files.is_mark(trace)
        yield (
            str(beside_etcd_error(config, trace)) if is_elsewhere else f"{root} has no etcd data: correct --data-dir"
        )
        return
    if (identity := read_identity(store_of(root))) and identity.cluster_id:
        yield str(two_stores_error(root))
    log_directory = config.etcd_log_directory or root / etcd_files.LOG
    if not etcd_files.log_files(log_directory):
        yield missing_log_obstacle(log_directory)
    if (free_bytes := disk_space(root / etcd_files.MEMBER).free_bytes) < space_bytes:
        yield f"{root} has only {size_text(free_bytes)} free: free {size_text(space_bytes - free_bytes)} more"
