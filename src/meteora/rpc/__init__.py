"""gRPC on Meteora's own HTTP/2: `wire` is the protocol, `client` makes calls, and `host` serves them.

Rule: this file imports nothing, so that the Python client can use `wire` and `client.call` without loading grpcio.
"""
