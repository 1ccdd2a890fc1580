"""Calls over plain HTTP, using the Connect protocol or grpc-gateway's conventions."""
