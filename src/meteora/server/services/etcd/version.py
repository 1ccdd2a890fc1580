"""The release of etcd whose API this is, for clients that choose what they ask for by it."""

from typing import Final

VERSION: Final = "3.6.14"
"""Three numbers with dots and nothing else: some clients turn each into an integer. Kubernetes asks for the progress of
watches from 3.5.13 on, and its scripts require a recent patch release."""

MINOR_VERSION: Final = "3.6.0"
"""The version of a cluster and of its storage, which have no patch releases."""
