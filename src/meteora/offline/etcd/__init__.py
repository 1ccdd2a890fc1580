"""Reads a snapshot of etcd: `bolt` knows its pages, `snapshot` its content, and `records` makes a state of that."""
