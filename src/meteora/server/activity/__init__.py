"""Client activity on a node. Each request produces a `record` for the logs and `meteora top`."""
