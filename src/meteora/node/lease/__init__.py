"""The times of leases, which the leader keeps."""
