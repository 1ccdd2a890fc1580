"""The gRPC wire protocol for client and server: `framing`, `parts`, `metadata`, `deadline`, `status`.

Rule: no module here imports grpcio, which is slow to load.
"""
