"""The messages for uWSGI and eventlet, with stand-ins for their modules. `make test-programs` runs the real ones."""

import asyncio
import sys
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from meteora.client import AsyncClient
from meteora.client.core.hosts import refuse_eventlet, warn_of_uwsgi

MASTER = {"opt": {}, "has_threads": 1, "numproc": 1, "worker_id": int, "mule_id": int, "masterpid": lambda: 7}


@pytest.mark.parametrize(
    ("differences", "cure"),
    [
        ({}, "--lazy-apps"),
        ({"opt": {"py-call-uwsgi-fork-hooks": b"false"}}, "--lazy-apps"),
        ({"opt": {"py-call-uwsgi-fork-hooks": b"true"}}, None),
        ({"masterpid": int}, None),
        ({"worker_id": lambda: 1}, None),
        ({"worker_id": lambda: 1, "has_threads": 0}, "--enable-threads"),
    ],
)
def test_uwsgi_gets_a_warning_only_where_threads_fail(monkeypatch, differences, cure):
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(**MASTER | differences))
    with pytest.warns(RuntimeWarning, match=cure) if cure else nullcontext():
        warn_of_uwsgi()


@pytest.mark.parametrize("patched", [(), ("socket",), ("thread",)])
def test_eventlet_is_refused_only_with_its_patch(monkeypatch, patched):
    monkeypatch.setitem(sys.modules, "eventlet.patcher", SimpleNamespace(is_monkey_patched=patched.__contains__))
    with pytest.raises(RuntimeError, match="use gevent") if patched else nullcontext():
        refuse_eventlet()


def test_async_client_names_the_cure_under_eventlet(monkeypatch, free_port):
    monkeypatch.setitem(sys.modules, "eventlet.patcher", SimpleNamespace(is_monkey_patched="socket".__eq__))
    with pytest.raises(RuntimeError, match="use gevent"):
        asyncio.run(AsyncClient(f"127.0.0.1:{free_port()}").get("key"))
