"""A web service whose three copies are their own cluster. In this folder, each in its own terminal:

gunicorn --workers 2 --bind 127.0.0.1:8001 'bank:copy(1)'
gunicorn --workers 2 --bind 127.0.0.1:8002 'bank:copy(2)'
gunicorn --workers 2 --bind 127.0.0.1:8003 'bank:copy(3)'

curl -X POST 127.0.0.1:8001/open/ann
curl -X POST 127.0.0.1:8002/open/bob
curl -X POST 127.0.0.1:8003/transfer/ann/bob/5
curl 127.0.0.1:8001/
"""

import json
from collections.abc import MutableMapping
from contextlib import ExitStack
from functools import cached_property
from wsgiref.types import StartResponse, WSGIEnvironment

import meteora
from meteora.client import OutcomeUnknown, RequestError, Shared

PEERS = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
FIRST_BALANCE = 100

Accounts = MutableMapping[str, int]


class Refused(Exception):
    pass


def open_account(accounts: Accounts, name: str) -> int:
    return accounts.setdefault(name, FIRST_BALANCE)


def transfer(accounts: Accounts, source: str, target: str, amount: int) -> int:
    if source not in accounts or target not in accounts:
        raise Refused("no such account")
    if accounts[source] < amount:
        raise Refused(f"{source} has only {accounts[source]}")
    accounts[source] -= amount
    accounts[target] += amount
    return accounts[source]


class Bank(ExitStack):
    """The WSGI application, for workers with one thread."""

    def __init__(self, client: meteora.Client) -> None:
        super().__init__()
        self._client = client

    @cached_property
    def accounts(self) -> Shared:
        # Loading needs a majority, so the first request does it: a copy must start while the others are down.
        return self.enter_context(self._client.shared("accounts/"))

    def answer(self, method: str, path: str) -> tuple[str, object]:
        try:
            match method, *path.strip("/").split("/"):
                case "GET", "":
                    return "200 OK", self.accounts.run(dict)
                case "POST", "open", name if name.isascii() and name.isalnum():
                    return "200 OK", self.accounts.run(open_account, name)
                case "POST", "transfer", source, target, amount if amount.isdecimal():
                    return "200 OK", self.accounts.run(transfer, source, target, int(amount))
                case _:
                    return "404 Not Found", "no such request"
        except Refused as error:
            return "409 Conflict", str(error)
        except OutcomeUnknown as error:
            return "504 Gateway Timeout", str(error)
        except RequestError as error:
            return "503 Service Unavailable", str(error)

    def __call__(self, request: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
        status, body = self.answer(request["REQUEST_METHOD"], request["PATH_INFO"])
        start_response(status, [("Content-Type", "application/json")])
        return [json.dumps(body).encode() + b"\n"]


def copy(number: int) -> Bank:
    # Each worker runs this. The workers of one copy share its node, which runs as long as any of them does.
    node = meteora.Node(
        f"data/{number}", id=number, kv_port=5000 + number, raft_port=7000 + number, initial_cluster=PEERS
    )
    return Bank(node.client())
