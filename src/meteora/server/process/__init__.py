"""The process of a node: its event loop, signals, limits and service manager."""
