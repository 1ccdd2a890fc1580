"""The disk of a node: its start, snapshots, history and space."""
