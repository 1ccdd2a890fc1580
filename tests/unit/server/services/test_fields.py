"""The writes of Meteora's API, read by hand, against protobuf."""

from random import Random

import pytest
from google.protobuf.message import DecodeError

from meteora.pb import kv_pb2
from meteora.server.services.meteora.operations import delete_of, put_of


def some_message(random):
    """Return the fields of a few puts and deletes, at times damaged."""
    numbers = [random.choice([0, 1, 300, 2**63, 2**64 - 1]) for _ in range(3)]
    request_id = kv_pb2.RequestId(client_id=numbers[0], sequence=numbers[1], first_outstanding=numbers[2], retry=True)
    shared = {
        "key": random.randbytes(3),
        "request_id": random.choice([None, request_id]),
        "tell_revision": numbers[0] > 1,
    }
    choices = [kv_pb2.PutReq(value=random.randbytes(200), **shared), kv_pb2.DeleteReq(**shared)]
    message = bytearray(b"".join(each.SerializeToString() for each in random.choices(choices, k=random.randint(1, 2))))
    if random.random() < 0.5:
        message[random.randrange(-min(len(message), 30), 5)] = random.randrange(256)
    return bytes(message)


@pytest.mark.parametrize(("parse", "kind"), [(put_of, kv_pb2.PutReq), (delete_of, kv_pb2.DeleteReq)])
def test_a_write_is_what_protobuf_reads(parse, kind):
    random = Random(1)
    for message in [some_message(random) for _ in range(5_000)]:
        try:
            expected = kind.FromString(message)
        except DecodeError:
            with pytest.raises(DecodeError):
                parse(message)
            continue
        write, named = parse(message), expected.request_id
        request_id = named.client_id, named.sequence, named.first_outstanding, named.retry
        assert (write.key, write.value) == (expected.key, getattr(expected, "value", b""))
        assert write.request_id == (request_id if expected.HasField("request_id") else None)
        assert write.returns_revision == expected.tell_revision
