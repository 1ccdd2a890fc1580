"""Node startup, until the node is a cluster member. The server and the simulation run the same code.

- `plan` chooses the next step, as a pure function of the configuration and of facts about the data directory.
- `steps` executes the plan on a `NodeDisk` (`disk`) and a `Host` (`host`).
- `checks` queries the peers to detect a copied directory, and keeps the member record up to date.
"""
