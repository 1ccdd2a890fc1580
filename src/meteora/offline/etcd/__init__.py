"""Snapshots of etcd.

`bolt` reads their pages and `snapshot` their content. `records` makes a state of that; `reading` checks or exports it.
`writing` makes a snapshot of a state, with `bolt_writer` for the pages, and `origin` for the records that etcd lacks.
"""
