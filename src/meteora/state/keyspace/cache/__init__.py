"""The caches of the keyspace: the latest versions, encoded ranges, and a view of both."""
