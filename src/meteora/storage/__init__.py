"""Storage: the Raft log, the data directory, and the RocksDB wrapper. No other package imports rocksdict."""
