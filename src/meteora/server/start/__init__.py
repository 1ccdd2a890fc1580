"""The start of a node, up to its place in a cluster. The product and the simulation run the same code.

- `plan` decides: a pure function of the settings and of the findings in the data directory.
- `steps` carries the plan out, on a `NodeDisk` (`disk`) and a `Host` (`host`).
- `checks` asks the peers whether the directory is a copy, and keeps the member's record up to date.
"""
