r"""Unambiguous single-line display of keys and values, with control characters escaped.

| bytes | text |
|---|---|
| backslash, tab, line feed, carriage return | `\\`, `\t`, `\n`, `\r` |
| other ASCII control characters; invalid UTF-8 bytes | `\xNN` |
| other unprintable characters | `\uNNNN`, `\UNNNNNNNN` |
| a space in a key | `\x20` |

The escapes follow the syntax of `$'...'` in Bash.
"""


def readable(data: bytes | str) -> str:
    """Escape data for display. In a `str`, lone surrogates represent invalid UTF-8 bytes, as in client keys."""
    text = data if isinstance(data, str) else data.decode(errors="surrogateescape")
    return text.translate({ord(each): _escape(each) for each in set(text) if each == "\\" or not each.isprintable()})


def readable_key(key: bytes | str) -> str:
    """Escape a key for display, including its spaces, so that it forms a single word."""
    return readable(key).replace(" ", r"\x20")


def _escape(character: str) -> str:
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:
        return rf"\x{code - 0xDC00:02x}"
    # Python escapes U+0080 to U+00FF as \xNN, but here that notation means a raw byte.
    return rf"\u{code:04x}" if 0x80 <= code <= 0xFF else character.encode("unicode_escape").decode()
