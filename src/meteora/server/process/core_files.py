"""Suppression of core dumps, which would expose the keys and tokens in a node's memory."""

import resource


def disable_core_dumps() -> None:
    """Disable core dumps for this process. `prlimit --core` can enable them again."""
    _, hard = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (0, hard))
