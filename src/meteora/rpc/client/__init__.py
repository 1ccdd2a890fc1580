"""Calls to gRPC servers. `call` makes each call of the Python clients and of the nodes, without grpcio.

`channel` adapts it to grpcio's generated stubs, for nodes only.
"""
