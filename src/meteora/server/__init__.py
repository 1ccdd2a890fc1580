"""The node as a process: its APIs, and the wiring of its parts. `meteora start` runs it.

- `process/` is the process, and `start/` decides whether a node founds or joins a cluster. `local_member` runs the
  node, and `assembly` adds its ports and services.
- `requests/` is the policy that each request passes: its caller, permissions, staleness, the leader, limits, errors.
- `services/` has the gRPC services, by API; `web/` has the status page, probes and metrics.
- `membership/` changes the members and finds them; `access/` changes users and roles, and checks passwords.
"""

from meteora.server.process.run import run

__all__ = ["run"]
