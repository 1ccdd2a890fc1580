"""The etcd version that this API reports. Clients use it to decide which features to use."""

from typing import Final

VERSION: Final = "3.6.14"
"""Exactly three numbers, because some clients parse each as an integer.

Kubernetes requests watch progress only from 3.5.13 or later, and its scripts require a recent patch release.
"""

MINOR_VERSION: Final = "3.6.0"
"""The cluster and storage version, whose patch number is always 0."""
