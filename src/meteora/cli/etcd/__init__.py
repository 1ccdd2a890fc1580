"""`meteora etcd`: a node that is configured as etcd is.

`flags` lists etcd's flags, `sources` reads them, `translation` makes a node's settings of them, and `command` runs it.
`yaml_file` and `file_keys` read the file of `--config-file` for `sources`.
"""
