"""The gRPC client. `call` implements calls for the Python clients and for nodes, without grpcio.

`channel` adapts `call` to grpcio's generated stubs, and is used only by nodes.
"""
