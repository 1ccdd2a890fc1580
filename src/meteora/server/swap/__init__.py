"""The start of a cluster on etcd's own data directories.

`rule` says whose database has all acknowledged writes, and `agreement` lets the members choose one such *source*.
`moving` runs both, with the questions of `asking`, and resumes from the file of `note`. `start` has all steps.
"""
