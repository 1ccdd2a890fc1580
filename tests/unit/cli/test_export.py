import importlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from meteora.cli.json_lines import encode_pair
from tests.unit.cli.conftest import Run
from tests.unit.client.aio.test_batching import BatchRemote
from tests.unit.client.remote import INVALID, Remote

MODULE = importlib.import_module("meteora.cli.export")
"""By its name it is the command, in its package."""


def lines(*pairs: tuple[bytes, bytes]) -> bytes:
    return b"".join(encode_pair(*pair) for pair in pairs)


def test_lines_are_put(run: Run, node: Remote) -> None:
    content = lines((b"a", b"1"), (b"\xff", b"\0"))
    assert run("import", "-a", node.endpoint, stdin=b"\n" + content + b"\n \r\n") == (0, b"imported 2 lines\n", "")
    assert node.store == {b"a": b"1", b"\xff": b"\0"}


def test_lines_travel_in_batches(run: Run) -> None:
    node = BatchRemote()
    try:
        run("import", "-a", node.endpoint, stdin=lines(*((b"%d" % each, b"") for each in range(2_000))))
    finally:
        node.stop()
    assert len(node.store) == 2_000
    assert len(node.requests) + len(node.batches) < 20


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_lines_are_read_in_the_encoding_of_their_mark(run: Run, node: Remote, tmp_path: Path, encoding: str) -> None:
    """As PowerShell saves what `meteora export` writes."""
    mark = "\ufeff" if encoding == "utf-16-le" else ""
    text = mark + '{"key": "caf\u00e9", "value": "\u010a"}\r\n{"key": "b", "value": ""}'
    (tmp_path / "lines").write_bytes(
        ("\ufeff" if encoding == "utf-16-le" else "").encode(encoding) + text.encode(encoding)
    )
    assert run("import", "-a", node.endpoint, str(tmp_path / "lines")).out == b"imported 2 lines\n"
    assert node.store == {"caf\u00e9".encode(): "\u010a".encode(), b"b": b""}


@pytest.mark.parametrize(
    ("file", "problem"),
    [("/dev/zero", "/dev/zero has a NUL byte"), (".", "is a directory"), ("-", "line 1: it is not UTF-8")],
)
def test_input_that_has_no_lines_is_refused(run: Run, node: Remote, file: str, problem: str) -> None:
    status, _, err = run("import", "-a", node.endpoint, file, stdin=b"caf\xe9")
    assert (status != 0, problem in err) == (True, True), err


def test_line_that_is_longer_than_any_pair_is_refused(run: Run, node: Remote, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MODULE, "MAX_LINE_BYTES", 10)
    assert "has a line of more than 10 bytes" in run("import", "-a", node.endpoint, stdin=b"x" * 11).err


def test_of_two_lines_with_one_key_the_later_counts(run: Run, node: Remote, monkeypatch: pytest.MonkeyPatch) -> None:
    pairs = [(b"a", b"1"), (b"b", b"1"), (b"a", b"2"), (b"a", b"3"), (b"b", b"4")]
    monkeypatch.setattr(MODULE, "BATCH_LINES", 3)
    assert run("import", "-a", node.endpoint, stdin=lines(*pairs)).status == 0
    assert node.store == {b"a": b"3", b"b": b"4"}


def test_a_line_that_makes_no_sense_is_named(run: Run, node: Remote, tmp_path: Path) -> None:
    file = tmp_path / "lines"
    file.write_bytes(lines((b"a", b"1")) + b"nonsense\n")
    status, out, err = run("import", "-a", node.endpoint, str(file))
    assert (status, out) == (1, b"")
    assert err.startswith("meteora: error: line 2: it is not JSON: ")
    assert err.endswith("; nothing was imported\n")
    assert node.store == {}


def test_what_was_put_before_a_line_that_makes_no_sense_is_told(
    run: Run, node: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(MODULE, "BATCH_LINES", 2)
    content = lines((b"a", b"1"), (b"b", b"2"), (b"c", b"3")) + b"{}\n"
    assert run("import", "-a", node.endpoint, stdin=content).err.endswith("; the lines before line 3 were imported\n")
    assert node.store == {b"a": b"1", b"b": b"2"}


def test_a_line_that_is_refused_is_named(run: Run, node: Remote) -> None:
    node.script.append(INVALID)
    status, _, err = run("import", "-a", node.endpoint, stdin=lines((b"a", b"1")))
    assert status == 1
    assert err.startswith("meteora: error: line 1: the put was rejected: ")


def test_a_file_that_is_not_there_is_named(run: Run, node: Remote, tmp_path: Path) -> None:
    status, _, err = run("import", "-a", node.endpoint, str(tmp_path / "nothing"))
    assert (status, err) == (1, f"meteora: error: {tmp_path / 'nothing'} can't be read: No such file or directory\n")


@pytest.mark.usefixtures("interrupts_are_heeded")
def test_one_that_waits_for_lines_ends_when_it_is_interrupted(node: Remote) -> None:
    command = [sys.executable, "-m", "meteora", "import", "-a", node.endpoint]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as importing:
        assert importing.stdin is not None
        # More than a batch: once that was put, it reads, or is about to.
        os.write(importing.stdin.fileno(), lines(*((b"%d" % number, b"") for number in range(MODULE.BATCH_LINES))))
        deadline = time.monotonic() + 20.0
        while len(node.store) < MODULE.BATCH_LINES:
            assert time.monotonic() < deadline
            time.sleep(0.01)  # Between looks at a condition.
        importing.send_signal(signal.SIGINT)
        assert importing.wait(20.0) == 130


def test_nothing_is_written_if_nobody_serves_it(run: Run, node: Remote, tmp_path: Path) -> None:
    status, _, err = run("export", "-a", node.endpoint, str(tmp_path / "lines"))
    assert status == 3
    assert "no node served the export" in err
    assert list(tmp_path.iterdir()) == []
