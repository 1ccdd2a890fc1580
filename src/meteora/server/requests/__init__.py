"""The request policy shared by all services: authentication, permissions, staleness, leadership, limits, errors.

An RPC goes through these modules, whether it arrives as gRPC or JSON:

1. `methods` has a row for each method of each service. A node does not start if a row is missing.
2. `server` sits between the services and the RPC host, and creates a `Request` for each call, except peer streams and
   unary health checks. `fast_entry` and `conversation` do so for handlers that need no asyncio task.
3. `request` gives a service the deadline, checks access to keys, and decides whether this node may serve the request.
4. `errors` or `etcd_errors` turns a service's exception into a status.

Below these, `gate` identifies callers from this node's applied users and roles, and `limits` checks sizes.
"""
