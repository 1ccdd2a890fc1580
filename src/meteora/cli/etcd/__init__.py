"""`meteora etcd`: a node that is configured as etcd is.

`flags` lists etcd's flags, `sources` reads them, `translation` makes a node's settings of them, and `command` runs it.
"""
