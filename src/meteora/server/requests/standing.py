"""The permissions of a long stream's caller, which are checked again after each change of users or roles.

Its token was valid when the stream began, and may expire while it goes on. So the user counts from then on: a user that
is deleted, or has another password, may do nothing more by a stream from before.
"""

from meteora.errors import Unauthenticated
from meteora.server.requests.caller import caller_of
from meteora.server.requests.gate import Gate
from meteora.state.users import Access


class Standing:
    """The caller of one stream."""

    def __init__(self, gate: Gate, authorization: str | None) -> None:
        self._gate = gate
        self._authorization = authorization
        self._name = gate.identify(authorization).user
        self._password_hash = self._current_password_hash()
        self._judged_at_revision = gate.users.revision

    def _current_password_hash(self) -> str | None:
        user = self._gate.users.users.get(self._name)
        return None if user is None else user.password_hash

    def has_changed(self) -> bool:
        """Return whether users or roles have changed since the last call."""
        before, self._judged_at_revision = self._judged_at_revision, self._gate.users.revision
        return before != self._judged_at_revision

    def ensure_may(self, access: Access, key: bytes, range_end: bytes = b"") -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller still has access to every key of a range."""
        users = self._gate.users
        if not users.is_enabled:
            return
        if self._password_hash is None or self._current_password_hash() != self._password_hash:
            raise Unauthenticated("the user that began this stream is gone, or has another password: log in again")
        caller = caller_of(users, self._name)
        if not caller.may(access, key, range_end):
            raise self._gate.refusal(caller, self._authorization, "may no longer read these keys: no role permits it")
