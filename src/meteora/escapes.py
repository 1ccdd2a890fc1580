r"""Keys and values as text for people: one line, without controls, and different for different bytes.

| bytes | text |
|---|---|
| backslash, tab, line feed, carriage return | `\\`, `\t`, `\n`, `\r` |
| another control of ASCII; a byte that is not UTF-8 | `\xNN` |
| another unprintable character | `\uNNNN`, `\UNNNNNNNN` |
| a space in a key | `\x20` |

Bash reads all of these back between `$'` and `'`.
"""


def readable(data: bytes | str) -> str:
    """Return bytes as text. In a `str`, lone surrogates stand for bytes that are not UTF-8, as in the clients' keys."""
    text = data if isinstance(data, str) else data.decode(errors="surrogateescape")
    return text.translate({ord(each): _escape(each) for each in set(text) if each == "\\" or not each.isprintable()})


def readable_key(key: bytes | str) -> str:
    """Return a key as one word, so that a line shows where it ends."""
    return readable(key).replace(" ", r"\x20")


def _escape(character: str) -> str:
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:
        return rf"\x{code - 0xDC00:02x}"
    # Python writes these as \xNN, which here is the single byte.
    return rf"\u{code:04x}" if 0x80 <= code <= 0xFF else character.encode("unicode_escape").decode()
