"""The caches of the keyspace: the latest versions, and encoded ranges."""
