"""The server process that `meteora start` runs: its APIs and the wiring of its components.

- `process/` sets up the process, and `start/` decides whether a node bootstraps or joins a cluster. `local_member` runs
  the node, and `assembly` adds its ports and services.
- `requests/` is the per-request policy: authentication, permissions, staleness, leader checks, limits and errors.
- `services/` has the gRPC services, by API; `web/` has the status page, probes and metrics.
- `membership/` handles membership changes and peer discovery; `access/` manages users, roles and passwords.
"""

from meteora.server.process.run import run

__all__ = ["run"]
