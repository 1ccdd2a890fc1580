"""In-place migration: starting a cluster on etcd's own data directories.

- `rule` determines which databases have all acknowledged writes, and `comparison` which ones a quorum confirms.
- `agreement` lets the members choose one such database as the *source*.
- `moving` drives that protocol with the RPCs in `asking`, and resumes from the file in `note`.
- `start` integrates the migration into node startup, and `reach` detects stale peer URLs.
- `forecast` and `host_forecast` run the same checks while etcd is still serving.
"""
