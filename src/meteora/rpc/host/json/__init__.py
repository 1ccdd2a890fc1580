"""Calls as plain HTTP requests: by the Connect protocol, and as grpc-gateway serves them."""
