"""Logic shared by both clients, without I/O: retries, outcomes, routing, request ids and logins."""
