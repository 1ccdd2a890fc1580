"""One policy for the requests of every service: the caller, its permissions, staleness, the leader, limits, errors.

A request passes these steps, whichever way it comes:

1. `methods` has a row for each method of each service. A node does not start with a method that has none.
2. `server` stands between the services and the host, and makes a `Request` of each call; `fast_entry` does so for the
   handlers that run without a task.
3. `request` answers the questions of a service: its deadline, access to keys, and whether this node may serve it.
4. `errors` turns what a service raises into a status.

Below these, `gate` tells who calls, by the users and roles that are applied on this node, and `limits` holds sizes.
"""
