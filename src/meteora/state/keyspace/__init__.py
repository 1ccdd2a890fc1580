"""The multi-version keyspace: changes increase the revision, and old revisions are readable until compacted."""
