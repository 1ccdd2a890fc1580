"""The multi-version keyspace: writes increase the revision, and old revisions remain readable."""
