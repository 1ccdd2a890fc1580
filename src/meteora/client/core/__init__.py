"""The decisions of both clients, without I/O: retries, outcomes, routing, request ids and logins."""
