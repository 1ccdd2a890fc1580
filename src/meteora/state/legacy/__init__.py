"""The state of feature levels 0 and 1, where keys have no revisions."""
