"""Logs, metrics and events of a node. The Raft core does not use this package."""
