"""Connections and connection pools for both clients."""
