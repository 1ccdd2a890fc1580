"""The soak: hours of load, in which a node must not grow."""
