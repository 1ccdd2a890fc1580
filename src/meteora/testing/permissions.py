"""Random requests that exceed their user's permissions."""

from collections.abc import Iterator
from random import Random

from meteora.pb import kv_pb2
from meteora.pb.etcd import rpc_pb2
from meteora.testing.answers import Request
from meteora.testing.logins import READER, WRITER
from meteora.testing.requests import KEYS, Requests


def forbidden_request(random: Random, user: str) -> Request | kv_pb2.GetReq | kv_pb2.PutReq:
    """Return a request for which `READER` or `WRITER` lacks a permission."""
    if random.random() < 0.2:
        key = random.choice(KEYS)
        return kv_pb2.PutReq(key=key) if user == READER else kv_pb2.GetReq(key=key)
    requests = Requests(random, user)
    while True:
        candidates: list[Request] = [requests.put(), requests.delete(), requests.read(()), requests.transaction(())]
        (request,) = random.choices(candidates, (1, 1, 1, 3))
        if set(_roles_for(request)) - {user}:
            return request


def _roles_for(request: Request) -> Iterator[str]:
    if isinstance(request, rpc_pb2.TxnRequest):
        if request.compare:
            yield READER
        for operation in (*request.success, *request.failure):
            yield from _roles_for(getattr(operation, str(operation.WhichOneof("request"))))
    elif isinstance(request, rpc_pb2.RangeRequest):
        yield READER
    else:
        yield from (READER, WRITER) if request.prev_kv else (WRITER,)
