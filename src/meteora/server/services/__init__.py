"""A node's gRPC services, grouped by API: etcd's and Meteora's."""
