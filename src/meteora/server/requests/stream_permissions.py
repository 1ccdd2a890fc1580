"""The permissions of a long-lived call, which follow changes to users and roles.

The caller's token may expire while the stream is open, so once the token is accepted, the stream is tied to its user.
While auth is enabled, the stream loses access when that user is deleted or its password changes. A certificate user
stays logged in for as long as the user exists.
"""

from meteora.errors import RequestError
from meteora.server.requests.caller import NOBODY, Caller, Kind, caller_of
from meteora.server.requests.gate import Credential, Gate
from meteora.state.users import Access


class StreamPermissions:
    """The caller of one stream, or of a call that waits."""

    def __init__(self, gate: Gate, credential: Credential) -> None:
        self._gate = gate
        self._credential = credential
        self._login: tuple[str, str] | None = None
        """The user's name and password hash, once this node has accepted the token."""
        self._caller = self._find()
        self._found_at_revision = self._checked_at_revision = gate.users.revision

    def _find(self) -> Caller:
        users = self._gate.users
        if self._login is not None and users.is_enabled:
            name, password_hash = self._login
            is_same = name in users.users and users.users[name].password_hash == password_hash
            return caller_of(users, name) if is_same else NOBODY
        caller = self._gate.identify(self._credential)
        if caller.kind is Kind.USER and isinstance(self._credential, str):
            self._login = caller.user, users.users[caller.user].password_hash
        return caller

    def has_changed(self) -> bool:
        """Return whether the auth revision has changed since the last call, or since this object was created."""
        before, self._checked_at_revision = self._checked_at_revision, self._gate.users.revision
        return before != self._checked_at_revision

    def is_logged_in(self) -> bool:
        """Return whether the caller is logged in or authentication is disabled."""
        revision = self._gate.users.revision
        if revision != self._found_at_revision:
            self._caller, self._found_at_revision = self._find(), revision
        return self._caller is not NOBODY

    def caller(self) -> Caller:
        """Return the caller: the same object until the auth revision changes. Raises unless `is_logged_in`."""
        if not self.is_logged_in():
            raise self.refusal("is not logged in")
        return self._caller

    def refusal(self, why: str) -> RequestError:
        """Count and log a rejection, and return its error; see `Gate.refusal`."""
        return self._gate.refusal(self._caller, self._credential, why)

    def ensure_may(self, access: Access, key: bytes, range_end: bytes = b"") -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller still has access to every key of a range."""
        if not self.caller().may(access, key, range_end):
            raise self.refusal("may no longer read these keys: no role permits it")
