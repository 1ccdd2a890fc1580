"""Clients that come and go. Each connects, logs in, and has a lock and a watch for a while.

They run in a process of their own, which is killed again and again. So some leave their connections, streams and leases
to the nodes to clean up.
"""

import asyncio
import random
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.request import urlopen

from bench.certificates import Certificates
from bench.soak.record import Record
from bench.soak.users import REQUEST_SECONDS, USER, client_of
from meteora.client import AsyncClient
from meteora.errors import MeteoraError

VISITORS: Final = 20
MEAN_STAY_SECONDS: Final = 15.0
LEASE_SECONDS: Final = 30.0
PROCESS_SECONDS: Final = (30.0, 90.0)
SCRAPE_SECONDS: Final = 5.0

SERVED: Final = "served"
"""The line that the process prints for each visit. All its other lines are failures."""


async def send_visitors(
    addresses: Sequence[str], certificates: Certificates, record: Record, chance: random.Random
) -> None:
    """Start and kill one process of visitors after another, until the task is cancelled."""
    files = certificates.authority, certificates.certificate, certificates.key
    while True:
        arguments = "-m", __name__, str(chance.getrandbits(32)), ",".join(addresses), *files
        process = await asyncio.create_subprocess_exec(sys.executable, *arguments, stdout=asyncio.subprocess.PIPE)
        assert process.stdout is not None
        try:
            with suppress(TimeoutError):
                await asyncio.wait_for(_record_visits(process.stdout, record), chance.uniform(*PROCESS_SECONDS))
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()


async def _record_visits(lines: asyncio.StreamReader, record: Record) -> None:
    async for line in lines:
        if (outcome := line.decode().strip()) == SERVED:
            record.visits += 1
        else:
            record.failed.append(f"visit: {outcome}")
    record.failed.append("the process of the visitors has ended by itself")


async def _visit(client: AsyncClient, chance: random.Random) -> None:
    name = chance.getrandbits(64)
    key = f"soak/visits/{name}"
    async with (
        client,
        client.lock(f"soak/locks/{name}", ttl_seconds=LEASE_SECONDS),
        client.lease(ttl_seconds=LEASE_SECONDS) as lease,
        client.watch(key) as changes,
    ):
        revision = await client.put(key, "here", lease=lease)
        change = await asyncio.wait_for(anext(changes), REQUEST_SECONDS)
        print(SERVED if change.revision == revision else f"{change} is not revision {revision}", flush=True)
        await asyncio.sleep(chance.expovariate(1 / MEAN_STAY_SECONDS))


async def _keep_visiting(addresses: Sequence[str], certificates: Certificates, chance: random.Random) -> None:
    while True:
        try:
            await _visit(client_of(USER, addresses, certificates), chance)
        except (MeteoraError, TimeoutError) as error:
            print(repr(error), flush=True)


async def _keep_scraping(address: str, certificates: Certificates) -> None:
    context = certificates.context("http/1.1")

    def scrape() -> None:
        with urlopen(f"https://{address}/metrics", timeout=REQUEST_SECONDS, context=context) as response:
            response.read()

    while True:
        await asyncio.to_thread(scrape)
        await asyncio.sleep(SCRAPE_SECONDS)


async def _main(seed: str, endpoints: str, authority: str, certificate: str, key: str) -> None:
    addresses, certificates = endpoints.split(","), Certificates(Path(authority), Path(certificate), Path(key))
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(_keep_scraping(addresses[0], certificates))
        for number in range(VISITORS):
            tasks.create_task(_keep_visiting(addresses, certificates, random.Random(f"{seed} {number}")))


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
