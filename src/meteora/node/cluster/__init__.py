"""One node's view of the cluster's members, leader and releases."""
