"""The connections of both clients to nodes."""
