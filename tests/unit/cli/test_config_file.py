"""A node's settings in a TOML file: what is read of it, and how what is wrong is named."""

from pathlib import Path

import pytest

from meteora.cli.config_file import MAX_FILE_BYTES, ConfigFile, read_config_file
from meteora.errors import ConfigurationError


def read(folder: Path, content: str | bytes) -> ConfigFile:
    path = folder / "meteora.toml"
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return read_config_file(path)


def problems(folder: Path, content: str) -> list[str]:
    return [each.removeprefix(f"{folder}/") for each in read(folder, content).problems]


def test_a_file_sets_what_is_in_it(tmp_path: Path) -> None:
    file = read(
        tmp_path, f'raft-port = 7001\ndata-directory = "{tmp_path}/d"\nrequest-timeout-seconds = 2\nlease-reads = true'
    )
    assert file.problems == ()
    assert {field: value.value for field, value in file.values.items()} == {
        "raft_port": 7001,
        "data_directory": tmp_path / "d",
        "request_timeout_seconds": 2.0,
        "lease_reads": True,
    }


@pytest.mark.parametrize("content", ["", "\n", "# nothing\n\n", "\r\n"])
def test_an_empty_file_sets_nothing(tmp_path: Path, content: str) -> None:
    assert (read(tmp_path, content).values, read(tmp_path, content).problems) == ({}, ())


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_byte_order_mark_is_no_part_of_a_file(tmp_path: Path, encoding: str) -> None:
    assert read(tmp_path, "id = 7\r\n".encode(encoding)).values["node_id"].value == 7


@pytest.mark.parametrize(
    ("content", "line"),
    [
        ("id = 7", 1),
        ("# id = 1\n\n  id=7", 3),
        ("\r\n\r\n'id' = 7", 3),
        ('address = "id"\n"id" = 7', 2),
        ('log-level = "info"\nid = 7 # id', 2),
        ('peer-allowed-names = [\n"id",\n]\nid = 7', 4),
    ],
)
def test_value_has_the_line_of_its_key(tmp_path: Path, content: str, line: int) -> None:
    assert read(tmp_path, content).values["node_id"].line == line


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ("id = 1\nraft-prot = 1", 'meteora.toml:2: there is no setting "raft-prot": did you mean "raft-port"?'),
        ("raft_port = 1", 'meteora.toml:1: there is no setting "raft_port": did you mean "raft-port"?'),
        ("xyzzy = 1", 'meteora.toml:1: there is no setting "xyzzy"'),
        ("METEORA_ID = 1", 'meteora.toml:1: there is no setting "METEORA_ID": did you mean "id"?'),
        ("Raft-Prot = 1", 'meteora.toml:1: there is no setting "Raft-Prot": did you mean "raft-port"?'),
        ('"--kv-port" = 1', 'meteora.toml:1: there is no setting "--kv-port": did you mean "kv-port"?'),
        ('\ncert-file = ""', "meteora.toml:2: cert-file: the path must not be empty"),
        ('data-directory = ""', "meteora.toml:1: data-directory: the path must not be empty"),
        ('initial-cluster = [""]', "meteora.toml:1: initial-cluster: ('',) has no names"),
        ("\n[node]\nid = 0", 'meteora.toml:2: there is no table "node": put the settings above all tables'),
        ("[[node]]\n[[node]]", 'meteora.toml:1: there is no table "node": put the settings above all tables'),
        ("id.a = 1\nid.b = 2", "meteora.toml:1: id is a table: expected a number from 1 to 18446744073709551615"),
        ('kv-port = "5001"', "meteora.toml:1: kv-port is a string: expected a number from 1 to 65535, without quotes"),
        ("kv-port = true", "meteora.toml:1: kv-port is a boolean: expected a number from 1 to 65535, without quotes"),
        ("kv-port = 1.0", "meteora.toml:1: kv-port is a float: expected a number from 1 to 65535"),
        ("kv-port = 1979-05-27", "meteora.toml:1: kv-port is a date or time: expected a number from 1 to 65535"),
        ("kv-port = [\n 1]", "meteora.toml:1: kv-port is an array: expected a number from 1 to 65535"),
        ("kv-port = 70000", "meteora.toml:1: kv-port: 70000 is not a port: expected a number from 1 to 65535"),
        ("lease-reads = 1", "meteora.toml:1: lease-reads is a number: expected true or false, without quotes"),
        ("address = 1", "meteora.toml:1: address is a number: expected a string, in quotes"),
        ("log-level = 1", 'meteora.toml:1: log-level is a number: expected one of "debug", "info", "warning", "error"'),
        ('log-level = "x"', "meteora.toml:1: log-level: 'x' is not one of 'debug', 'info', 'warning', 'error'"),
        ("snapshot-catchup-entries = -1", "meteora.toml:1: snapshot-catchup-entries: -1 is not in the range x>=0"),
        ("request-timeout-seconds = nan", "meteora.toml:1: request-timeout-seconds: nan is not a number of seconds"),
        ('address = "a\\u0000"', "meteora.toml:1: address contains a NUL"),
    ],
)
def test_what_is_wrong_is_named_with_its_line(tmp_path: Path, content: str, problem: str) -> None:
    (found,) = problems(tmp_path, content)
    assert found.startswith(problem)


def test_all_problems_are_found_from_top_to_bottom(tmp_path: Path) -> None:
    file = read(tmp_path, 'address = "a"\nkv-port = 0\nxyzzy = 1\nid = "1"\n[b]\nid = 0\n')
    assert [each.partition(".toml:")[2][0] for each in file.problems] == ["2", "3", "4", "5"]
    assert (file.refused, list(file.values)) == (("kv-port", "xyzzy", "id", "b"), ["address"])


@pytest.mark.parametrize(
    ("content", "line"),
    [
        (b"id = 1\nid = 2", 2),
        (b"\nid 1\n", 2),
        (b"id = 1\nkv-port = [\n", 2),
        (b"id = 1\n# \xff", 2),
        (b"a = '\x01'", 1),
    ],
)
def test_what_is_no_toml_is_named_with_its_line(tmp_path: Path, content: bytes, line: int) -> None:
    with pytest.raises(ConfigurationError, match=rf"meteora\.toml:{line}: (invalid TOML: \w|this is not UTF-8)"):
        read(tmp_path, content)


def test_a_file_that_is_too_long_to_be_one_is_refused(tmp_path: Path) -> None:
    assert read(tmp_path, "#" * MAX_FILE_BYTES).problems == ()
    with pytest.raises(ConfigurationError, match="longer than 65536 bytes"):
        read(tmp_path, "#" * (MAX_FILE_BYTES + 1))


def test_a_file_that_can_not_be_read_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="can't be read: No such file"):
        read_config_file(tmp_path / "not-there")
