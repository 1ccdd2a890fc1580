"""The start of a cluster on etcd's own data directories.

`rule` says whose database has all acknowledged writes, and `comparison` whose data the others confirm. `agreement` lets
the members choose one such *source*.
`moving` runs these, with the questions of `asking`, and resumes from the file of `note`. `start` has all steps.
`reach` finds stale peer URLs. `forecast` and `host_forecast` run the same checks while etcd serves.
"""
