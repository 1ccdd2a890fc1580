"""Live copying of a store from or to etcd. `copying` is the entry point."""
