"""Offline operations on data directories and backups, such as recover, restore and verify."""
