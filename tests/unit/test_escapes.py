import os
import re
import subprocess

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from meteora.escapes import readable, readable_key

PIECES = [b"\\", b"n", b"\n", b"x85", b"u0085", b"\x85", b"\xc2", b" ", b"x20", b"\x1b", b"\xf3\xa0\x80\x81"]
KEYS = st.binary() | st.lists(st.sampled_from(PIECES)).map(b"".join)


def read_back(text: str) -> bytes:
    def unescaped(found: re.Match[bytes]) -> bytes:
        character = found[0].decode("unicode_escape")
        return character.encode("latin-1" if found[0].startswith(rb"\x") else "utf-8")

    return re.sub(rb"\\(x..|u....|U........|.)", unescaped, text.encode())


@pytest.mark.parametrize(
    ("data", "text"),
    [
        ("größe 1".encode(), "größe 1"),
        (b"a\nb", r"a\nb"),
        (rb"a\nb", r"a\\nb"),
        (b"\x1b[2J\x7f", r"\x1b[2J\x7f"),
        (b"\x85", r"\x85"),
        ("\x85\u202e".encode(), r"\u0085\u202e"),
    ],
)
def test_bytes_as_text(data: bytes, text: str) -> None:
    assert readable(data) == text


@given(KEYS)
@example(b"a b ")
def test_key_is_one_printable_word_that_names_its_bytes(key: bytes) -> None:
    text = readable_key(key)
    assert text.isprintable()
    assert " " not in text
    assert read_back(text) == key


@given(KEYS)
def test_key_of_a_client_looks_like_its_bytes(key: bytes) -> None:
    assert readable_key(key.decode(errors="surrogateescape")) == readable_key(key)


def test_bash_reads_a_key_back() -> None:
    key = b"".join(PIECES) + "\x85".encode()
    command = ["bash", "-c", f"printf %s $'{readable_key(key)}'"]
    assert subprocess.check_output(command, env={**os.environ, "LC_ALL": "C.UTF-8"}) == key
