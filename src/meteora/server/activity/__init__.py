"""The activity of clients on a node. Each request leaves a `record`, which the logs and `meteora top` read."""
