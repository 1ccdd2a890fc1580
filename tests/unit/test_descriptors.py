"""The protos of Meteora beside those of other packages in one process, and the messages in the hands of a program."""

import copy
import os
import pickle
import subprocess
import sys
from pathlib import Path

import pytest
from google.protobuf import json_format
from google.protobuf.any_pb2 import Any
from grpc_tools import protoc

from meteora.pb import common_pb2, kv_pb2
from tests.house.source import PACKAGE, ROOT
from tools import generate_pb

PUBLIC_PROTOS = ROOT / "meteora-proto" / "proto"
PUT = kv_pb2.PutReq(key=b"k", value=b"v", request_id=kv_pb2.RequestId(client_id=7))

OTHER_PROTOS = {
    "common.proto": 'syntax = "proto3"; package shop; message Price { uint64 cents = 1; }',
    "kv.proto": 'syntax = "proto3"; package shop; import "common.proto"; message PutReq { Price price = 1; }',
}
"""Another project's, with the names of two of ours."""


@pytest.fixture(scope="module")
def others(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder with the modules of another project."""
    protos = tmp_path_factory.mktemp("protos")
    for name, text in OTHER_PROTOS.items():
        (protos / name).write_text(text)
    return generated(protos, tmp_path_factory.mktemp("others"))


@pytest.fixture(scope="module")
def own(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder with the modules that a program has generated from our public protos."""
    return generated(PUBLIC_PROTOS, tmp_path_factory.mktemp("own"))


def generated(protos: Path, target: Path) -> Path:
    files = [str(path) for path in protos.glob("*.proto")]
    assert protoc.main(["protoc", f"-I{protos}", f"--python_out={target}", *files]) == 0
    return target


@pytest.fixture(params=["upb", "python"])
def implementation(request: pytest.FixtureRequest) -> str:
    """Of protobuf: in C, or where no wheel has that, in Python."""
    return request.param


def run(program: str, folder: Path, implementation: str = "upb") -> None:
    """Runs the program in a process of its own, which finds the modules in the folder."""
    environment = os.environ | {"PYTHONPATH": str(folder), "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": implementation}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.long
@pytest.mark.parametrize("order", [1, -1], ids=["theirs first", "ours first"])
def test_other_packages_may_have_files_of_the_same_name(others: Path, implementation: str, order: int) -> None:
    imports = ["import common_pb2, kv_pb2 as theirs", "from meteora.pb import kv_pb2 as ours, raft_pb2"]
    check = """
assert theirs.PutReq.FromString(theirs.PutReq(price=common_pb2.Price(cents=5)).SerializeToString()).price.cents == 5
assert ours.PutReq.FromString(ours.PutReq(key=b"k").SerializeToString()).key == b"k"
assert theirs.DESCRIPTOR.pool.FindFileByName("kv.proto").package == "shop"
"""
    run("\n".join([*imports[::order], check]), others, implementation)


@pytest.mark.long
@pytest.mark.parametrize("order", [1, -1], ids=["own first", "client first"])
def test_a_program_may_have_own_modules_of_the_public_protos(own: Path, implementation: str, order: int) -> None:
    imports = ["import kv_pb2, raft_pb2", "from meteora.client import Client"]
    check = """
from meteora.pb import kv_pb2 as ours
assert kv_pb2.PutReq(key=b"k", value=b"v").SerializeToString() == ours.PutReq(key=b"k", value=b"v").SerializeToString()
"""
    run("\n".join([*imports[::order], check]), own, implementation)


def test_own_messages_of_a_program_travel_by_our_stubs(own: Path) -> None:
    program = """
import kv_pb2, grpc
from meteora.pb.kv_pb2_grpc import KvServiceStub
with grpc.insecure_channel("unix:nowhere") as channel:
    try:
        KvServiceStub(channel).Put(kv_pb2.PutReq(key=b"k"), timeout=10)
    except grpc.RpcError as error:
        assert error.code() is grpc.StatusCode.UNAVAILABLE, error
"""
    run(program, own)


def test_no_file_of_ours_is_in_the_default_pool() -> None:
    paths = [path.relative_to(PACKAGE.parent).with_suffix("") for path in (PACKAGE / "pb").rglob("*_pb2.py")]
    assert len(paths) >= 6
    program = f"""
from importlib import import_module
from google.protobuf import descriptor_pool
files = [import_module(name).DESCRIPTOR.name for name in {[".".join(path.parts) for path in paths]}]
import meteora.server
for file in files:
    try:
        descriptor_pool.Default().FindFileByName(file)
    except KeyError:
        continue
    raise AssertionError(file)
"""
    run(program, ROOT)


def test_messages_are_of_the_same_implementation_as_all_others() -> None:
    assert type(kv_pb2.PutReq) is type(Any)


def test_a_message_can_be_pickled() -> None:
    reply = kv_pb2.GetReply(address_map={1: common_pb2.NodeAddress(kv_address="a:1")})
    assert pickle.loads(pickle.dumps([PUT, reply, reply.address_map[1]])) == [PUT, reply, reply.address_map[1]]


def test_a_message_can_be_copied() -> None:
    assert copy.copy(PUT) == copy.deepcopy(PUT) == PUT


def test_a_message_can_be_written_as_json() -> None:
    assert json_format.Parse(json_format.MessageToJson(PUT), kv_pb2.PutReq()) == PUT


def test_a_message_can_be_packed_into_any() -> None:
    packed, unpacked = Any(), kv_pb2.PutReq()
    packed.Pack(PUT)
    assert packed.Unpack(unpacked)
    assert unpacked == PUT


def test_any_with_a_message_can_be_written_as_json_with_the_pool() -> None:
    packed, pool = Any(), kv_pb2.DESCRIPTOR.pool
    packed.Pack(PUT)
    text = json_format.MessageToJson(packed, descriptor_pool=pool)
    assert json_format.Parse(text, Any(), descriptor_pool=pool) == packed


@pytest.mark.long
def test_protos_of_another_project_get_a_folder(tmp_path: Path) -> None:
    """Both have a `kv.proto`, and one of theirs imports both."""
    protos, package = tmp_path / "protos", tmp_path / "pb"
    (protos / "etcd").mkdir(parents=True)
    package.mkdir()
    for path in PUBLIC_PROTOS.glob("*.proto"):
        (protos / path.name).write_text(path.read_text())
    (protos / "etcd" / "kv.proto").write_text('syntax = "proto3"; package mvccpb; message KeyValue { bytes key = 1; }')
    (protos / "etcd" / "rpc.proto").write_text(
        """
        syntax = "proto3";
        package etcdserverpb;
        import "etcd/kv.proto";
        import "common.proto";
        message RangeResponse { mvccpb.KeyValue kv = 1; meteora.common.State state = 2; }
        service KV { rpc Range(mvccpb.KeyValue) returns (RangeResponse) {} }
        """
    )
    generate_pb.generate(protos, package)
    program = f"""
import meteora.pb
meteora.pb.__path__ = [{str(package)!r}]
from meteora.descriptors import POOL
from meteora.pb import kv_pb2
from meteora.pb.etcd import kv_pb2 as theirs, rpc_pb2, rpc_pb2_grpc
assert rpc_pb2.RangeResponse(kv=theirs.KeyValue(key=b"k"), state="OK").kv.key == b"k"
assert [POOL.FindFileByName(name).package for name in ("kv.proto", "etcd/kv.proto")] == ["meteora.kv", "mvccpb"]
assert rpc_pb2_grpc.KVStub and kv_pb2.PutReq
"""
    run(program, tmp_path)
