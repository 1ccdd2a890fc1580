"""Suppression of core dumps, which would expose the keys and tokens in a node's memory."""

import resource


def disable_core_dumps() -> None:
    """Set this process's soft core dump limit to 0. `prlimit --core` can raise it again."""
    _, hard = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (0, hard))
