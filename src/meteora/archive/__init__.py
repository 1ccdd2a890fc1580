"""Continuous backup of a cluster to a directory or a bucket. docs/reference/archive.md describes the format.

`archiver` runs the writer: `continuity` checks the cluster on each connection, `recording` stores revisions, `bases`
stores base backups and users, and `upkeep` merges and removes files. `choice` and `times` locate a point in time.
`moment`, `history`, `undo` and `coverage` read the archive. Writers and readers share `layout`, `claim`, `blocks` and
`location`.

Rule: every file except the writer's claim is immutable, and its name describes its content. All writers of a timeline
see the same revisions, so files may overlap. The data needs no lock: a deposed writer can only add a duplicate.
"""
