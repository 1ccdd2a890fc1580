"""A node's pending writes, reads and scans."""
