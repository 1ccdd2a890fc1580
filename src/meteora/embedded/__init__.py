"""Nodes as child processes of a Python program. No application code runs in a node.

- `node` implements `meteora.Node`: a `claim` (a shared lock) on the node in one `directory`, and a supervisor thread.
- `__main__` is the child process. It exits once no process has held that lock for `linger_seconds`.
- `cluster` and `scratch` back the pytest fixtures; `links` and `proxy` simulate network partitions.
- `process` starts and stops a server, also for the project's tests, tools and benchmark.
"""
