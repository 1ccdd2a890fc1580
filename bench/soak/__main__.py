"""Load three nodes with TLS and auth for two hours, and check that their memory, handles and disk stay flat.

The first node is never killed, because a leak needs a process that lives long. The others are killed at random, and
leadership moves among all. Writers load the cluster, and visitors come and go. The exit status is 1 if a read is wrong,
a request fails, or something grows in the second half of the run.
"""

import argparse
import asyncio
import json
import random
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from bench.certificates import Certificates
from bench.machine import file_system
from bench.meteora_system import MeteoraCluster
from bench.processes import NotReady
from bench.soak.plot import save
from bench.soak.record import NODES, Record, Sample, summary, verdict
from bench.soak.users import ROOT_USER, USER, client_of, enable_auth
from bench.soak.visitors import send_visitors
from bench.soak.writer import Writer
from meteora.client import AsyncClient
from meteora.errors import ChangeRefused, NotApplied, OutcomeUnknown

ROOT: Final = Path(__file__).resolve().parents[2]

WRITERS: Final = 32

SAMPLE_SECONDS: Final = 5.0
KILL_SECONDS: Final = (15.0, 45.0)
DOWN_SECONDS: Final = (0.5, 8.0)
TRANSFER_SECONDS: Final = 120.0


async def observe(cluster: MeteoraCluster, folder: Path, record: Record, began_at: float) -> None:
    """Samples all nodes that run, until it is cancelled."""
    while True:
        for place, process in enumerate(cluster.nodes):
            second = time.monotonic() - began_at
            with suppress(NotReady, OSError):
                disk_mib = await asyncio.to_thread(disk_usage_mib, folder / str(place + 1))
                record.samples.append(Sample(second, place + 1, process.memory_mib, process.handles, disk_mib))
        await asyncio.sleep(SAMPLE_SECONDS)


def disk_usage_mib(folder: Path) -> float:
    """Return the blocks of the files in it; files that disappear don't count."""
    return sum(_blocks(path) for path in folder.rglob("*")) / 2048


def _blocks(path: Path) -> int:
    try:
        return path.lstat().st_blocks
    except FileNotFoundError:
        return 0


async def kill_at_random(cluster: MeteoraCluster, record: Record, began_at: float, chance: random.Random) -> None:
    """Kills one of the others at a time, and starts it again, until it is cancelled."""
    while True:
        await asyncio.sleep(chance.uniform(*KILL_SECONDS))
        place = chance.randrange(1, NODES)
        record.failed += [f"a node stopped: {each.last_words()}" for each in cluster.nodes if not each.is_running]
        record.kills.append((time.monotonic() - began_at, place + 1))
        await asyncio.to_thread(cluster.nodes[place].kill)
        await asyncio.sleep(chance.uniform(*DOWN_SECONDS))
        cluster.nodes[place].start()


async def move_leadership(client: AsyncClient, record: Record, began_at: float, chance: random.Random) -> None:
    """Lets any node lead, from time to time, until it is cancelled."""
    while True:
        await asyncio.sleep(TRANSFER_SECONDS)
        try:
            await client.transfer(chance.randrange(1, NODES + 1))
        except (ChangeRefused, NotApplied, OutcomeUnknown):
            continue  # The one that was chosen is down.
        record.transfers.append(time.monotonic() - began_at)


async def run(
    cluster: MeteoraCluster, certificates: Certificates, folder: Path, *, seconds: float, per_second: float, seed: int
) -> Record:
    """Loads, kills and samples for so long, and then compares every key."""
    record = Record(seconds)
    chance = random.Random(seed)
    async with (
        client_of(ROOT_USER, cluster.addresses, certificates) as root,
        client_of(USER, cluster.addresses, certificates) as client,
    ):
        await enable_auth(root)
        writers = [Writer(number, seed, client, record) for number in range(WRITERS)]
        began_at = time.monotonic()
        disturbances = [
            asyncio.create_task(each)
            for each in (
                observe(cluster, folder, record, began_at),
                kill_at_random(cluster, record, began_at, chance),
                move_leadership(root, record, began_at, chance),
                send_visitors(cluster.addresses, certificates, record, chance),
            )
        ]
        load = [asyncio.create_task(each.run(began_at, per_second / WRITERS)) for each in writers]
        await asyncio.wait([*disturbances, *load], timeout=seconds, return_when=asyncio.FIRST_EXCEPTION)
        await _end([*disturbances, *load])
        for writer in writers:
            await asyncio.gather(*map(writer.compare, list(writer.may_hold)))
        await root.disable_users()  # The next step has no login.
    await asyncio.to_thread(cluster.start)  # This fails unless all nodes serve again.
    return record


async def _end(tasks: Sequence[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    for ended in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(ended, BaseException) and not isinstance(ended, asyncio.CancelledError):
            raise ended


def main() -> int:
    """The exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=120.0)
    parser.add_argument("--per-second", type=float, default=1_500.0, help="requests, of all writers")
    parser.add_argument("--seed", type=int, default=1, help="of the load and of who is killed when")
    parser.add_argument("--data", type=Path, default=ROOT / ".bench", help="where the nodes keep their data")
    parser.add_argument("--output", type=Path, default=ROOT / ".bench" / "soak", help="without .json and .png")
    options = parser.parse_args()
    options.data.mkdir(exist_ok=True)
    with TemporaryDirectory(dir=options.data) as name:
        folder = Path(name)
        certificates = Certificates.made_in(folder)
        cluster = MeteoraCluster(NODES, folder, certificates=certificates)
        try:
            cluster.start()
            seconds = options.minutes * 60
            record = asyncio.run(
                run(cluster, certificates, folder, seconds=seconds, per_second=options.per_second, seed=options.seed)
            )
        finally:
            cluster.stop()
        record.environment = {"version": cluster.version(), "file system": file_system(folder)}
    figures = summary(record)
    samples = [asdict(each) for each in record.samples]
    text = json.dumps({**figures, "kills at": record.kills, "samples": samples}, indent=1)
    options.output.with_suffix(".json").write_text(text + "\n")
    save(record, options.output.with_suffix(".png"))
    print(json.dumps(figures, indent=1))
    complaints = list(verdict(record))
    print("\n".join(complaints) if complaints else "flat, and nothing was wrong")
    return 1 if complaints else 0


if __name__ == "__main__":
    sys.exit(main())
