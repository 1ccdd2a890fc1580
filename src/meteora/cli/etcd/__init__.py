"""`meteora etcd`: a node configured with etcd's flags.

`flags` lists the flags, `sources` reads them, `translation` converts them to settings, and `command` runs the node.
`yaml_file` and `file_keys` parse `--config-file` for `sources`.
"""
