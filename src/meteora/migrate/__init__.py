"""Copies of a store from an etcd, and to one. `copying` is the entry."""
