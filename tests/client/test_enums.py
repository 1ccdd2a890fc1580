"""A member of an `Enum` of `str` means its value, although an f-string gives its name. Locks are in `test_lock.py`."""

from enum import Enum

import pytest

from meteora.client import Client, Put, absent
from tests.client.conftest import PATIENT_SECONDS


@pytest.fixture
def client(endpoints):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        yield client


@pytest.fixture
def names(request):
    prefix = f"enums/{request.node.name}/"
    return Enum("Names", {"PREFIX": prefix, "KEY": f"{prefix}a", "NAME": "a", "VALUE": "1"}, type=str)


def test_keys_and_values(client, names):
    client.transaction(Put(names.KEY, names.VALUE, ttl_seconds=60), when=[absent(names.KEY)])
    assert [(each.key, each.text) for each in client.entries(names.PREFIX)] == [(names.KEY.value, "1")]


def test_watch(client, names):
    with client.watch(prefix=names.PREFIX) as changes:
        client.update(names.KEY, lambda _: names.VALUE)
        assert next(changes).key == names.KEY.value


def test_announcement_and_mirror(client, names):
    with client.announce(names.KEY, names.VALUE), client.mirror(names.PREFIX) as mirror:
        assert mirror[names.NAME].value == client.get(names.KEY.value) == b"1"


def test_shared_state(client, names):
    with client.shared(names.PREFIX) as shared:
        shared.run(lambda state: state.update({names.NAME: names.VALUE}))
    assert client.get(names.KEY.value) == b'"1"'


def test_job_has_one_worker(client, names):
    client.enqueue(names.PREFIX, names.VALUE)
    with client.take(names.PREFIX), pytest.raises(TimeoutError), client.take(names.PREFIX.value, wait_seconds=0):
        pass
