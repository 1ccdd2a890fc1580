"""Client activity on a node: request records for the logs and `meteora top`."""
