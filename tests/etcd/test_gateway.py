"""etcd's API in JSON over HTTP."""

import base64
import json
from contextlib import closing, contextmanager
from typing import Any, NamedTuple

import grpc
import pytest

from meteora.pb import kv_pb2
from meteora.pb.etcd import rpc_pb2
from meteora.pb.kv_pb2_grpc import KvServiceStub
from meteora.server.services.etcd.routes import ROUTES
from tests.etcd.conftest import STREAM_SECONDS
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, Protection, served_cluster


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Answer(NamedTuple):
    status: int
    json: Any


class Http:
    """A program without gRPC."""

    def __init__(self, address: str) -> None:
        self._address = address

    @contextmanager
    def open(self, path: str, body: str = "", method: str = "POST", **headers: str):
        """A response whose body has still to be read."""
        with closing(Protection.current.http(self._address, STREAM_SECONDS)) as connection:
            connection.request(method, path, body, {**Protection.current.headers(self._address), **headers})
            with connection.getresponse() as response:
                yield response

    def text(self, path: str, body: str = "", method: str = "POST", **headers: str) -> tuple[int, str]:
        with self.open(path, body, method, **headers) as response:
            return response.status, response.read().decode()

    def post(self, path: str, request: object = None, **headers: str) -> Answer:
        """The answer without its header."""
        status, text = self.text(path, "" if request is None else json.dumps(request), **headers)
        answer = json.loads(text)
        answer.pop("header", None)
        return Answer(status, answer)


@pytest.fixture
def web(cluster, store) -> Http:
    """The node that `store` asks."""
    return Http(cluster.nodes[0].config.kv_address)


def lines(http_answer: str) -> list[Any]:
    return [json.loads(line) for line in http_answer.splitlines()]


def test_each_method_has_a_route_but_range_stream():
    services = rpc_pb2.DESCRIPTOR.services_by_name.values()
    methods = {f"/{each.full_name}/{method.name}" for each in services for method in each.methods}
    assert methods - set(ROUTES.values()) <= {"/etcdserverpb.KV/RangeStream"}


@pytest.mark.parametrize(("method", "path", "status"), [("GET", "/v3/kv/range", 405), ("POST", "/v3/kv/none", 404)])
def test_other_methods_and_paths_are_refused(web, method, path, status):
    assert web.text(path, method=method)[0] == status


def test_empty_body_is_an_empty_message(web):
    assert web.post("/v3/lease/leases") == (200, {})
    assert web.post("/v3beta/kv/lease/leases") == (200, {})


def test_both_forms_of_names_are_accepted_and_unknown_ones_ignored(web):
    put = {"requestPut": {"key": b64("a")}}, {"request_put": {"key": b64("b")}}
    answer = web.post("/v3/kv/txn", {"success": put, "nobody_knows": 1}).json
    assert [list(each) for each in answer["responses"]] == [["response_put"], ["response_put"]]


def test_long_integers_are_strings_and_enums_are_names(web, store):
    lease = store.grant(1000).ID
    store.put(b"a", lease=lease)
    assert web.post("/v3/lease/timetolive", {"ID": str(lease)}).json["grantedTTL"] == "1000"
    assert web.post("/v3/lease/timetolive", {"ID": lease}).json["grantedTTL"] == "1000"
    for order in ("DESCEND", 2):
        (pair,) = web.post("/v3/kv/range", {"key": b64("a"), "sort_order": order}).json["kvs"]
        assert pair["lease"] == str(lease)


def test_bytes_are_base64(web, store):
    value = b"\xfb\xff\xfe?"
    store.put(b"a", value)
    (pair,) = web.post("/v3/kv/range", {"key": "YQ"}).json["kvs"]
    assert (pair["key"], pair["value"]) == ("YQ==", base64.b64encode(value).decode())


def test_zeros_are_left_out(web):
    compare = {"key": b64("a"), "target": "VERSION", "version": "7"}
    assert web.post("/v3/kv/txn", {"compare": [compare]}).json == {}
    assert web.post("/v3/kv/range", {"key": b64("a")}).json == {}


def test_error_has_the_fields_of_all_versions(web):
    text = "etcdserver: requested lease not found"
    expected = {"error": text, "message": text, "code": grpc.StatusCode.NOT_FOUND.value[0]}
    assert web.post("/v3/lease/revoke", {"ID": 99}) == (404, expected)


@pytest.mark.parametrize("body", ["{", "[]", "1", '{"key": 3}', "{}" * 20_000, '{"key": ' * 5000])
def test_body_that_is_no_message_is_refused(web, body):
    status, text = web.text("/v3/kv/put", body)
    assert (status, json.loads(text)["code"]) == (400, 3)


def test_each_message_is_one_chunk(web, store):
    with web.open("/v3/watch", json.dumps({"create_request": {"key": b64("a")}})) as response:
        assert json.loads(response.read1())["result"]["created"]
        store.put(b"a", b"1")
        store.delete(b"a")
        put, delete = (json.loads(response.read1())["result"]["events"] for _ in range(2))
        assert [each.get("type") for each in (*put, *delete)] == [None, "DELETE"]


def test_error_of_a_stream_has_all_five_fields(web):
    status, text = web.text("/v3/watch", "{")
    error = json.loads(text)["error"]
    assert error.pop("message")
    assert (status, error) == (400, {"grpc_code": 3, "http_code": 400, "http_status": "Bad Request", "code": 3})


def test_body_of_a_watch_has_one_request_after_another(web):
    create = json.dumps({"create_request": {"key": b64("a")}})
    with web.open("/v3/watch", f"{create}\n{create}{create}") as response:
        created = [json.loads(response.readline())["result"].get("watch_id", "0") for _ in range(3)]
        assert created == ["0", "1", "2"]


def test_keepalive_has_a_line_for_each_request(web, store):
    lease = store.grant(1000).ID
    _, text = web.text("/v3/lease/keepalive", json.dumps({"ID": lease}) + '{"ID": 99}')
    assert [each["result"].get("TTL") for each in lines(text)] == ["1000", None]


def test_other_sites_pages_can_not_use_the_store(web):
    page = {"origin": "http://evil.example"}
    assert web.post("/v3/kv/put", {"key": b64("a")}, **page).status == 403
    assert web.text("/v3/watch", '{"create_request": {}}', **page)[0] == 403
    assert web.text("/v3/kv/put", method="OPTIONS", **page)[0] == 405


def test_pages_of_a_named_origin_can(tmp_path, free_port):
    origin = "https://ours.example"
    with served_cluster(tmp_path, free_port, 1, cors=(origin,)) as cluster:
        (served,) = cluster.nodes
        wait_until(lambda: served.node.feature_level.current >= 2, "the feature level")
        web = Http(served.config.kv_address)
        for method, body in (("OPTIONS", ""), ("POST", '{"key": "YQ=="}')):
            with web.open("/v3/kv/put", body, method, origin=origin) as response:
                assert (response.status, response.headers["access-control-allow-origin"]) == (200, origin)
        assert web.post("/v3/kv/put", {"key": "YQ=="}, origin="https://evil.example").status == 403


def test_watch_ends_when_its_client_has_gone(web, cluster):
    watches = cluster.nodes[0].node.watches
    with web.open("/v3/watch", json.dumps({"create_request": {"key": b64("a")}})) as response:
        assert response.readline()
        assert len(watches) == 1
    wait_until(lambda: not len(watches), "the watch has ended")


def test_version_is_served_to_requests_with_a_body(web):
    assert web.text("/version", "{}", method="GET")[0] == 200


def test_version_is_numbers_and_dots(web):
    version = json.loads(web.text("/version", method="GET")[1])
    assert all(part.isdecimal() for name in ("etcdserver", "etcdcluster") for part in version[name].split("."))
    assert {"version", "python", "node_id", "cluster_id"} <= set(version)


def test_health_is_as_etcd_writes_it(web):
    for query in ("", "?serializable=true", "?exclude=NOSPACE"):
        assert web.text(f"/health{query}", method="GET") == (200, '{"health":"true","reason":""}\n')


def test_excluded_checks_are_not_made(web):
    assert "disk" not in web.text("/livez?verbose&exclude=disk", method="GET")[1]


def test_second_port_serves_the_same(tmp_path, free_port):
    port = free_port()
    with served_cluster(tmp_path, free_port, 1, etcd_port=port) as cluster:
        (served,) = cluster.nodes
        with Protection.current.channel(f"127.0.0.1:{port}") as channel:
            KvServiceStub(channel).Put(kv_pb2.PutReq(key=b"a", value=b"1"), timeout=CALL_SECONDS)
        assert served.get(b"a").value == b"1"
