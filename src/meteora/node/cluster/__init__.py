"""The members, the leader and the releases of the cluster, as one node knows them."""
