"""Peers behind nginx's `grpc_pass`, which splits DATA frames anew and drops frames that it does not know."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from meteora.transport.interface import Refusal
from tests.polling import until
from tests.unit.transport.peers import RecordingInbox, append, heartbeat, listening, sending

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")

pytestmark = pytest.mark.skipif(NGINX is None, reason="nginx is not installed (Debian: apt-get install nginx-light)")

SETTINGS = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{ listen 127.0.0.1:{port} http2; client_max_body_size 0; location / {{ grpc_pass {target}; }} }}
}}
"""


@asynccontextmanager
async def proxy(folder: Path, port: int, target: str) -> AsyncIterator[str]:
    """The address of an nginx that passes calls to `target`."""
    assert NGINX is not None
    (folder / "nginx.conf").write_text(SETTINGS.format(port=port, target=target))
    nginx = await asyncio.create_subprocess_exec(NGINX, "-p", folder, "-c", "nginx.conf", "-e", "stderr")
    try:
        yield f"127.0.0.1:{port}"
    finally:
        nginx.kill()
        await nginx.wait()


def test_messages_of_all_sizes_pass_in_order(tmp_path: Path, free_port: Callable[[], int]) -> None:
    sizes = [0, 100, 16_300, 16_400, 70_000, 300_000, 3_000_000] * 3
    sent = [append(index, data=bytes(size)) for index, size in enumerate(sizes, 1)]

    async def story() -> None:
        inbox = RecordingInbox()
        async with (
            listening(inbox) as target,
            proxy(tmp_path, free_port(), target) as address,
            sending(RecordingInbox(), {2: address}) as transport,
        ):
            await until(lambda: not transport.disconnected())
            for message in sent:
                transport.send([message])
            transport.report(b"state")
            await until(lambda: len(inbox.messages) == len(sent) and inbox.reports, 60)
            assert inbox.messages == sent

    asyncio.run(story())


def test_refusal_reaches_the_sender(tmp_path: Path, free_port: Callable[[], int]) -> None:
    async def story() -> None:
        inbox, ours = RecordingInbox(), RecordingInbox()
        async with (
            listening(inbox) as target,
            proxy(tmp_path, free_port(), target) as address,
            sending(ours, {2: address}) as transport,
        ):
            await until(lambda: not transport.disconnected())
            inbox.refusals[1] = Refusal.REMOVED_SENDER
            transport.send([heartbeat()])
            await until(lambda: ours.refused_by)
            assert ours.refused_by[0][:2] == (2, Refusal.REMOVED_SENDER)

    asyncio.run(story())
