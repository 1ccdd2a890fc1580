"""gRPC reflection: a port lists its services and describes their messages, so that grpcurl needs no proto files."""

from collections.abc import Iterable
from typing import Any, cast

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_health.v1 import health, health_pb2
from grpc_reflection.v1alpha import reflection, reflection_pb2

from meteora.descriptors import POOL


class _Symbols:
    """A wrapper for `POOL` that also resolves method names, as the reflection protocol requires."""

    def __getattr__(self, name: str) -> Any:
        return getattr(POOL, name)

    def FindFileContainingSymbol(self, symbol: str) -> FileDescriptor:  # noqa: N802  as `DescriptorPool`
        """Return the file in which a symbol is defined. Raise `KeyError` if there is none."""
        try:
            return POOL.FindFileContainingSymbol(symbol)
        except KeyError:
            return POOL.FindMethodByName(symbol).containing_service.file


def reflection_of(services: Iterable[str]) -> reflection.aio.ReflectionServicer:
    """Return the servicer for reflection of these services, of health checking, and of reflection itself.

    The servicer reads one pool. gRPC's own protos are in protobuf's default pool, so `POOL` gets a copy of them.
    """
    for file in (health_pb2.DESCRIPTOR, reflection_pb2.DESCRIPTOR):
        POOL.AddSerializedFile(file.serialized_pb)
    names = (*services, health.SERVICE_NAME, reflection.SERVICE_NAME)
    return reflection.aio.ReflectionServicer(names, pool=cast(DescriptorPool, _Symbols()))
