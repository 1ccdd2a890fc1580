"""Nodes as child processes of a Python program. No code of the program runs in a node.

- `node` is `meteora.Node`: a `claim` on the node of one `directory`, and a thread that restarts the node.
- `__main__` is the child process. It ends when no process has a claim.
- `cluster` and `scratch` are the nodes of pytest's fixtures; `links` and `proxy` make partitions.
- `process` starts and stops a server, also for the project's tests, tools and benchmark.
"""
