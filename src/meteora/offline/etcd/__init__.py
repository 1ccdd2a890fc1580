"""Readers and writers for etcd snapshots.

`bolt` reads the pages and `snapshot` decodes their content. `records` converts it to a Meteora state, and `reading`
verifies or exports it. `writing` converts a state to a snapshot, using `bolt_writer` for the pages and `origin` for the
records that have no etcd equivalent.
"""
