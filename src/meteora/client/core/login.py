"""A user's name and password, and the token from the last login.

Rule: the client logs in only after a node rejects a request as unauthenticated. Concurrent requests at that node share
a successful login.
"""

from dataclasses import replace
from math import inf
from typing import Final

from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.errors import ChangeRefused, ConfigurationError, InvalidRequest, Unauthenticated
from meteora.pb import auth_pb2
from meteora.pb.etcd import rpc_pb2

_FORCE_LOGIN_TOKEN: Final = "none"
"""An invalid token that forces a login. Without it, a node with `--cert-users` would use the certificate's user."""

DISABLED_SECONDS: Final = 5.0
"""Seconds to omit the invalid token after etcd reports that auth is disabled. etcd 3.5.1 would still reject it."""

NO_LOGIN: Final = "can't log in: "
"""The prefix of the failure reason when a login's outcome is `UNKNOWN` or `NOT_APPLIED`."""


class Login:
    """The credentials of a client."""

    def __init__(self, username: str | None, password: str | None, *, has_certificate: bool = False) -> None:
        """Raise `ConfigurationError` for a username without a password, or the reverse."""
        if (username is None) != (password is None):
            raise ConfigurationError("username and password must be set together")
        self._username = username
        self._password = password
        self._no_token = _FORCE_LOGIN_TOKEN if has_certificate and username is not None else ""
        self.token = self._no_token
        """The token that requests carry; empty if they carry none."""
        self._disabled_until = -inf

    @property
    def metadata(self) -> tuple[tuple[str, str], ...] | None:
        """The authorization metadata for requests; None if there is no token."""
        return (("authorization", f"Bearer {self.token}"),) if self.token else None

    @property
    def request(self) -> auth_pb2.AuthenticateReq:
        """The login request for Meteora."""
        return auth_pb2.AuthenticateReq(name=self._username or "", password=self._password or "")

    @property
    def etcd_request(self) -> rpc_pb2.AuthenticateRequest:
        """The login request for etcd."""
        return rpc_pb2.AuthenticateRequest(name=self._username or "", password=self._password or "")

    @property
    def has_token(self) -> bool:
        """Whether the client has a token from a successful login."""
        return self.token != self._no_token

    def etcd_token(self, now_seconds: float) -> str:
        """Return the token to send to etcd, or an empty string for none."""
        return self.token if self.has_token or now_seconds >= self._disabled_until else ""

    def forget(self, token: str) -> None:
        """Drop a token, unless another login has replaced it."""
        if self.token == token:
            self.token = self._no_token

    def is_needed(self, result: object) -> bool:
        """Return whether a request has failed for lack of a valid token, and a login could help."""
        is_refused = isinstance(result, Failure) and result.error is Unauthenticated
        return is_refused and self._username is not None

    def handle_etcd_result(
        self, result: rpc_pb2.AuthenticateResponse | Failure, rejected: str, now_seconds: float
    ) -> Failure | None:
        """Process a login result from etcd. Return the failure, or None if the request can be retried."""
        if isinstance(result, Failure) and result.error is ChangeRefused:
            self._disabled_until = now_seconds + DISABLED_SECONDS
        elif isinstance(result, Failure) and result.error is InvalidRequest:
            result = replace(result, error=Unauthenticated)  # etcd's status for a wrong password.
        return self.handle_result(result, rejected)

    def handle_result(
        self, result: auth_pb2.AuthenticateReply | rpc_pb2.AuthenticateResponse | Failure, rejected: str
    ) -> Failure | None:
        """Replace the `rejected` token after a login. Return the failure, or None if the request can be retried."""
        if not isinstance(result, Failure):
            self.token = result.token
            return None
        self.forget(rejected)
        if result.error is ChangeRefused:
            return None  # Auth was disabled: the request needs no token.
        if result.outcome in {AttemptOutcome.UNKNOWN, AttemptOutcome.NOT_APPLIED}:
            # Only the login failed: the original request was rejected, and was not resent.
            return replace(result, outcome=AttemptOutcome.NOT_APPLIED, reason=NO_LOGIN + result.reason)
        return result
