"""In-place migration: starting a cluster on etcd's own data directories.

- `rule` determines which databases have all acknowledged writes, and `comparison` which ones match a quorum.
- `agreement` lets the members choose one such database as the *source*.
- `moving` drives that protocol with the RPCs in `asking`, and resumes from the state file (`note`).
- `start` integrates the migration into node startup, and `reach` detects stale peer URLs.
- `forecast` and `host_forecast` run the checks that are possible while etcd is still serving.
"""
