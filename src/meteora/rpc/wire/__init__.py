"""The gRPC protocol, for both ends of a call: `framing`, `parts`, `metadata`, `deadline` and `status`.

Rule: no module here imports grpcio, which takes long to load.
"""
