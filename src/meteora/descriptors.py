"""A private descriptor pool that isolates Meteora's protos from the application's.

Protobuf has one default pool per process, and file names and symbols must be unique within a pool. Many packages ship a
`kv.proto` or a `common.proto`, which would collide there. The modules in `meteora.pb` therefore register their files
here instead.

Lookups by name also need this pool. `kv_pb2.DESCRIPTOR.pool` is the same object:

    json_format.MessageToJson(any_that_packs_a_put, descriptor_pool=kv_pb2.DESCRIPTOR.pool)
"""

from importlib.util import find_spec, module_from_spec
from types import ModuleType
from typing import Final

from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.symbol_database import SymbolDatabase

POOL: Final = DescriptorPool()


def _load_builder() -> ModuleType:
    """Return a private copy of protobuf's builder module that registers symbols in `POOL`.

    Without the C extension, the original module registers all classes in the default pool.
    """
    spec = find_spec("google.protobuf.internal.builder")
    assert spec is not None
    assert spec.loader is not None
    copy = module_from_spec(spec)
    spec.loader.exec_module(copy)
    vars(copy)["_sym_db"] = SymbolDatabase(POOL)
    return copy


builder: Final = _load_builder()
"""The message class builder for the modules in `meteora.pb`."""
