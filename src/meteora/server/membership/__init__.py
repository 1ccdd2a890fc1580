"""Cluster membership: bootstrap, joining, peer discovery, membership changes and leaving."""
