"""The caches of the keyspace: the latest versions, encoded ranges, and recent changes."""
