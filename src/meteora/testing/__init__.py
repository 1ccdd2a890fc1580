"""Test tools for Meteora and its applications: operation histories and a linearizability checker.

Production code never imports this package.
"""

from meteora.testing.history import History, Operation, OperationKind
from meteora.testing.linearizability import Verdict, check_history, check_key
from meteora.testing.sources import load_sources

__all__ = ["History", "Operation", "OperationKind", "Verdict", "check_history", "check_key"]

load_sources()
