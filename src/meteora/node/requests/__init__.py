"""The writes, reads and scans that wait for one node."""
