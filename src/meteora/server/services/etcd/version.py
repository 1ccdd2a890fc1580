"""The etcd version that this API reports. Clients use it to decide which features to use."""

from typing import Final

VERSION: Final = "3.6.14"
"""The reported version. It has exactly three numbers, because some clients parse each as an integer.

Kubernetes does not request watch progress from old versions such as 3.5.12, and its scripts require a recent patch
release.
"""

MINOR_VERSION: Final = "3.6.0"
"""The cluster and storage version, whose patch number is always 0."""
