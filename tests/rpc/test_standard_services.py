"""Services that others wrote, health checking and reflection, as the real grpcurl and grpcio's clients use them."""

import asyncio
import json
import platform
import re
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.request import Request, urlopen

import grpc
import pytest
from grpc_health.v1 import health, health_pb2
from grpc_health.v1.health_pb2_grpc import HealthStub, add_HealthServicer_to_server
from grpc_reflection.v1alpha import reflection
from grpc_reflection.v1alpha.reflection_pb2_grpc import add_ServerReflectionServicer_to_server

from meteora.pb import common_pb2, kv_pb2
from meteora.pb.kv_pb2_grpc import KvServiceServicer, add_KvServiceServicer_to_server
from meteora.rpc.host import RpcServer
from meteora.server.services.meteora.reflection import reflection_of
from meteora.web import WebApplication
from tests.rpc.probe import MAX_MESSAGE_BYTES, PATIENCE_SECONDS, Context, channel_to, failure_of, run, running

GRPCURL = Path(sys.executable).with_name("grpcurl")
PROTO = Path(__file__).parents[2] / "meteora-proto" / "proto"
KV = "meteora.kv.KvService"


class KvService(KvServiceServicer):
    """Answers what can be told apart."""

    async def Put(self, request: kv_pb2.PutReq, context: Context) -> kv_pb2.PutReply:
        addresses = {1: common_pb2.NodeAddress(kv_address=request.key.decode(), raft_address=request.value.decode())}
        return kv_pb2.PutReply(state=common_pb2.OK, address_map=addresses, leader_id=1)

    async def Get(self, request: kv_pb2.GetReq, context: Context) -> kv_pb2.GetReply:
        await context.abort(grpc.StatusCode.UNAVAILABLE, "kein Anführer")


@asynccontextmanager
async def standard_services(health_servicer: health.aio.HealthServicer) -> AsyncIterator[str]:
    server = RpcServer("127.0.0.1", 0, max_message_bytes=MAX_MESSAGE_BYTES)
    add_KvServiceServicer_to_server(KvService(), server)
    add_HealthServicer_to_server(health_servicer, server)
    add_ServerReflectionServicer_to_server(reflection_of([KV]), server)
    async with running(server) as address:
        yield address


async def grpcurl(*arguments: str) -> tuple[str, str]:
    """Return grpcurl's output, and its errors."""
    if platform.machine() != "x86_64":
        pytest.skip("grpcurl's package has a program for x86-64 alone")
    process = await asyncio.create_subprocess_exec(
        GRPCURL, "-plaintext", *arguments, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
    )
    async with asyncio.timeout(PATIENCE_SECONDS):
        output, complaints = await process.communicate()
    return output.decode(), complaints.decode()


def test_grpcurl_lists_the_services() -> None:
    async def story() -> None:
        async with standard_services(health.aio.HealthServicer()) as address:
            output, _ = await grpcurl(address, "list")
            assert sorted(output.split()) == sorted([KV, health.SERVICE_NAME, reflection.SERVICE_NAME])

    run(story())


def test_grpcurl_lists_the_methods_of_a_service() -> None:
    async def story() -> None:
        async with standard_services(health.aio.HealthServicer()) as address:
            output, _ = await grpcurl(address, "list", KV)
            assert output.split() == [f"{KV}.{method}" for method in ("Batch", "Delete", "Get", "Put")]

    run(story())


def test_grpcurl_describes_every_service() -> None:
    async def story() -> None:
        async with standard_services(health.aio.HealthServicer()) as address:
            output, complaints = await grpcurl(address, "describe")
            assert complaints == ""
            described = re.findall(r"^(\S+) is a service:$", output, re.MULTILINE)
            assert sorted(described) == sorted([KV, health.SERVICE_NAME, reflection.SERVICE_NAME])

    run(story())


def test_grpcurl_describes_a_method_by_its_name() -> None:
    async def story() -> None:
        async with standard_services(health.aio.HealthServicer()) as address:
            output, _ = await grpcurl(address, "describe", f"{KV}.Get")
            assert "rpc Get ( .meteora.kv.GetReq ) returns ( .meteora.kv.GetReply );" in output
            _, complaints = await grpcurl(address, "describe", f"{KV}.Steal")
            assert "not found" in complaints

    run(story())


def test_grpcurl_calls_a_method_that_it_knows_by_reflection() -> None:
    async def story() -> None:
        async with standard_services(health.aio.HealthServicer()) as address:
            output, _ = await grpcurl("-d", '{"key": "aw=="}', address, f"{KV}/Put")
            assert json.loads(output)["state"] == "OK"

    run(story())


def test_grpcurl_calls_a_method_that_it_knows_from_a_file() -> None:
    files = ("-import-path", str(PROTO), "-proto", str(PROTO / "kv.proto"))

    async def story() -> None:
        async with standard_services(health.aio.HealthServicer()) as address:
            output, _ = await grpcurl(*files, "-d", '{"key": "aw==", "value": "dg=="}', address, f"{KV}/Put")
            assert json.loads(output) == {
                "state": "OK",
                "addressMap": {"1": {"kvAddress": "k", "raftAddress": "v"}},
                "leaderId": "1",
            }

    run(story())


def test_grpcurl_shows_code_and_message_of_an_error() -> None:
    async def story() -> None:
        async with standard_services(health.aio.HealthServicer()) as address:
            _, complaints = await grpcurl(address, f"{KV}/Get")
            assert "Code: Unavailable" in complaints
            assert "Message: kein Anführer" in complaints

    run(story())


def test_grpcurl_checks_the_health() -> None:
    async def story() -> None:
        async with standard_services(health.aio.HealthServicer()) as address:
            output, _ = await grpcurl(address, f"{health.SERVICE_NAME}/Check")
            assert json.loads(output) == {"status": "SERVING"}

    run(story())


def test_curl_checks_the_health_in_json() -> None:
    def ask(address: str) -> bytes:
        request = Request(f"http://{address}/{health.SERVICE_NAME}/Check", b"{}", {"content-type": "application/json"})
        with urlopen(request, timeout=PATIENCE_SECONDS) as response:
            return response.read()

    async def story() -> None:
        server = RpcServer("127.0.0.1", 0, max_message_bytes=MAX_MESSAGE_BYTES)
        add_HealthServicer_to_server(health.aio.HealthServicer(), server)
        add_ServerReflectionServicer_to_server(reflection_of([]), server)
        server.serve_web(WebApplication(MAX_MESSAGE_BYTES))
        async with running(server) as address:
            assert json.loads(await asyncio.to_thread(ask, address)) == {"status": "SERVING"}

    run(story())


def test_the_health_of_an_unknown_service_is_not_found() -> None:
    async def story() -> None:
        async with standard_services(health.aio.HealthServicer()) as address, channel_to(address) as channel:
            error = await failure_of(HealthStub(channel).Check(health_pb2.HealthCheckRequest(service="other")))
            assert error.code() is grpc.StatusCode.NOT_FOUND

    run(story())


def test_who_watches_the_health_is_told_of_a_change() -> None:
    servicer = health.aio.HealthServicer()

    async def story() -> None:
        async with standard_services(servicer) as address, channel_to(address) as channel:
            call = HealthStub(channel).Watch(health_pb2.HealthCheckRequest())
            assert (await call.read()).status == health_pb2.HealthCheckResponse.SERVING
            await servicer.enter_graceful_shutdown()
            assert (await call.read()).status == health_pb2.HealthCheckResponse.NOT_SERVING

    run(story())


def test_who_no_longer_watches_the_health_is_forgotten() -> None:
    servicer = health.aio.HealthServicer()
    if not hasattr(servicer, "_watcher_count_by_service"):
        pytest.skip("this release of the library does not count its watchers")

    async def story() -> None:
        async with standard_services(servicer) as address, channel_to(address) as channel:
            call = HealthStub(channel).Watch(health_pb2.HealthCheckRequest())
            await call.read()
            assert servicer._watcher_count_by_service == {"": 1}
            call.cancel()
            async with asyncio.timeout(PATIENCE_SECONDS):
                while servicer._watcher_count_by_service:
                    await asyncio.sleep(0.005)

    run(story())
