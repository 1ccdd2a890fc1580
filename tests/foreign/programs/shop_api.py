"""The site of shop.py for FastAPI, on the asyncio client, and with semaphores of both clients in dependencies."""

import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile

import shop
from fastapi import Depends, FastAPI, Request

import meteora

TILLS = 2

client = meteora.AsyncClient.from_env(timeout_seconds=60)
flags = client.mirror("flags/", parse=shop.Flags)
tills = client.semaphore("locks/tills", TILLS, ttl_seconds=60)
blocking_tills = shop.client.semaphore("locks/tills", TILLS, ttl_seconds=60)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    with shop.client:
        async with client:
            yield


app = FastAPI(lifespan=lifespan)


async def till() -> AsyncIterator[None]:
    async with tills:
        yield


def blocking_till() -> Iterator[None]:
    """FastAPI enters this block in one thread of its pool, and leaves it in any other."""
    with blocking_tills:
        yield


async def count(key: str) -> bytes:
    return await client.update(key, lambda old: str(int(old or 0) + 1))


@app.get("/colour")
async def colour() -> list:
    return [os.getpid(), (await flags).settings.colour]


@app.get("/visit")
async def visit() -> list:
    return [os.getpid(), int(await count("visits"))]


@app.get("/invoice")
async def invoice() -> list:
    async with client.lock("locks/invoices", ttl_seconds=60):
        number = int(await client.get("last-invoice") or 0) + 1
        await client.put("last-invoice", str(number))
    return [os.getpid(), number]


@app.get("/order")
async def order() -> list:
    await client.enqueue("orders/", await count("ordered"))
    async with client.take("orders/", ttl_seconds=60) as job:
        return [os.getpid(), int(job.item.text)]


@app.get("/pay/cash", dependencies=[Depends(till)])
@app.get("/pay/card", dependencies=[Depends(blocking_till)])
def pay(request: Request) -> list:
    """Count the customers by files, of which only the semaphore limits the number."""
    with NamedTemporaryFile(dir=".", suffix=".customer"):
        number = int(shop.client.update(request.url.path, lambda old: str(int(old or 0) + 1)))
        assert len(list(Path().glob("*.customer"))) <= TILLS
    return [os.getpid(), number]
