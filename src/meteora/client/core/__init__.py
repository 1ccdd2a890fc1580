"""Logic shared by both clients, such as retries, outcomes, routing, request ids and logins."""
