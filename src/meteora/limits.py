"""Key and value size limits. They are separate from `config`, so that they can be imported without it."""

MAX_KEY_BYTES = 64 * 1024
"""Maximum key size in bytes. RocksDB keeps keys in its index blocks, which are in memory."""

HIGHEST_MAX_REQUEST_BYTES = 32 << 20
"""Maximum for `--max-request-bytes`. It is half of the peer message limit, leaving space for the key and other small
messages, and half of the limit on pending write bytes.
"""
