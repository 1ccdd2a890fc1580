"""The watches of one node, and their streams."""
