from urllib.parse import unquote, unquote_to_bytes

import grpc
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meteora.rpc.wire.status import MAX_DETAILS_CHARACTERS, StatusCode, number_of, status_headers


@pytest.mark.parametrize("code", grpc.StatusCode)
def test_a_code_is_known_by_itself_and_by_its_number(code: grpc.StatusCode) -> None:
    assert number_of(code) == number_of(StatusCode[code.name]) == number_of(code.value[0]) == code.value[0]


@pytest.mark.parametrize("code", [-1, 17, "OK", None])
def test_what_is_no_code_is_an_error(code: int) -> None:
    with pytest.raises(ValueError, match="no gRPC status"):
        number_of(code)


def test_without_details_there_is_no_message() -> None:
    assert status_headers(0, "") == [(b"grpc-status", b"0")]


@pytest.mark.parametrize(
    ("details", "encoded"),
    [
        ("key not found", b"key not found"),
        ("100 %", b"100 %25"),
        ("ö", b"%C3%B6"),
        ("line\nline", b"line%0Aline"),
        ("~!\"#$&'()*+,-./:;<=>?@[\\]^_`{|}", b"~!\"#$&'()*+,-./:;<=>?@[\\]^_`{|}"),
        ("\x7f\x00", b"%7F%00"),
        ("\ud800", b"?"),
    ],
)
def test_a_message_is_percent_encoded(details: str, encoded: bytes) -> None:
    assert status_headers(2, details)[1] == (b"grpc-message", encoded)


@given(st.text(min_size=1, max_size=MAX_DETAILS_CHARACTERS // 2, alphabet=st.characters(codec="utf-8")))
def test_a_message_can_be_read_again_but_for_the_spaces_around_it(details: str) -> None:
    encoded = dict(status_headers(2, details)).get(b"grpc-message", b"")
    assert unquote(encoded.decode("ascii")) == details.strip(" ")


@given(st.text(min_size=1))
def test_a_message_is_printable_ascii(details: str) -> None:
    encoded = dict(status_headers(2, details)).get(b"grpc-message", b"")
    assert encoded.isascii()
    assert encoded.decode().isprintable()


def test_a_long_message_is_cut() -> None:
    (_, encoded) = status_headers(2, "x" * (MAX_DETAILS_CHARACTERS + 1))[1]
    assert encoded == b"x" * MAX_DETAILS_CHARACTERS


@pytest.mark.parametrize("details", ["☃" * 5_000, "𝄞 " * 5_000, "x" * 9_000, "%" * 9_000])
@pytest.mark.parametrize("metadata_bytes", [0, 5_000, 9_000])
def test_a_message_does_not_make_the_trailers_too_long(details: str, metadata_bytes: int) -> None:
    metadata = [(b"key", bytes(metadata_bytes))]
    headers = [(b":status", b"200"), (b"content-type", b"application/grpc"), *status_headers(3, details, metadata)]
    size = sum(len(name) + len(value) + 32 for name, value in headers)
    without = sum(len(name) + len(value) + 32 for name, value in headers if name != b"grpc-message")
    assert size <= max(8192, without)
    message = dict(headers).get(b"grpc-message", b"")
    assert details.startswith(unquote_to_bytes(message).decode())
    assert bool(message) == (metadata_bytes < 8_000)


@pytest.mark.parametrize("details", [" a b ", "a b" + " " * 2_000 + "c", " " * 3 + "a b"])
def test_a_message_has_no_space_around_it(details: str) -> None:
    assert dict(status_headers(3, details))[b"grpc-message"] == b"a b"


def test_a_message_of_spaces_is_none() -> None:
    assert status_headers(3, "  ") == [(b"grpc-status", b"3")]
