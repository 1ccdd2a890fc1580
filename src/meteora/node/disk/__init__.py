"""A node's disk management: startup recovery, snapshots, history and disk space."""
