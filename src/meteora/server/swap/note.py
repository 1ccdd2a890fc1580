"""The migration state file `swap`: a `swap_pb2.Note` as JSON, with a version and a checksum.

A node writes it after blocking etcd. The file is kept after the migration, so that a member that migrates late can
recognize this cluster.
"""

import json
from pathlib import Path
from typing import Final

from google.protobuf import json_format

from meteora.durable_files import replace_file
from meteora.errors import DataDirectoryError
from meteora.pb.swap_pb2 import Note
from meteora.storage.identity import checksum_of
from meteora.storage.layout import SWAP

_FORMAT_VERSION: Final = 2
"""Format 1 lacks `origin.digests` and `replaces_replica`."""


def read_note(root: Path) -> Note:
    """Read the migration state, which is empty if the file is missing. Raises `DataDirectoryError` or `OSError`."""
    try:
        fields = json.loads((root / SWAP).read_bytes())
        if fields.pop("checksum") != checksum_of(fields) or fields.pop("format_version") not in (1, _FORMAT_VERSION):
            raise ValueError("its checksum or its version does not match")
        return json_format.ParseDict(fields, Note())
    except FileNotFoundError:
        return Note()
    except (ValueError, TypeError, KeyError, AttributeError, json_format.ParseError) as error:
        raise DataDirectoryError(
            f"data directory {root}: the file {SWAP} is corrupt ({error!r}). If this node has already served clients, "
            "delete that file"
        ) from error


def write_note(root: Path, note: Note) -> None:
    """Durably replace the migration state file. Raises `OSError`."""
    fields = {"format_version": _FORMAT_VERSION, **json_format.MessageToDict(note, preserving_proto_field_name=True)}
    replace_file(root / SWAP, json.dumps({**fields, "checksum": checksum_of(fields)}, indent=2).encode() + b"\n")
