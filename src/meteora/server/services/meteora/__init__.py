"""Meteora's own services, as in `meteora-proto/proto`, and gRPC's health and reflection services."""
