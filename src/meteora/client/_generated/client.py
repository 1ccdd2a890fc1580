# Generated from async_client.py by `make fix`: never edit it.
"""The blocking client of a Meteora cluster."""

from collections.abc import Callable, Sequence
from functools import partial
from types import TracebackType
from typing import Any, Self

from meteora.client._generated.admin import Administration
from meteora.client._generated.history import History
from meteora.client._generated.reader import Reader
from meteora.client._generated.writer import Writer
from meteora.client.core.arguments import as_bytes, checked_seconds
from meteora.client.core.etcd_methods import DELETE_RANGE
from meteora.client.core.login import Login
from meteora.client.core.moments import Time
from meteora.client.core.routing import Routes
from meteora.client.entries import Count, HasLeaseId
from meteora.client.environment import with_environment
from meteora.client.reading import SerializableRead
from meteora.client.recipes.blocking import Coordination
from meteora.client.tls import TlsConfig, preferred_of, target_of
from meteora.client.users import end_of_prefix
from meteora.pb.etcd import rpc_pb2


class Client(Reader, Writer, History, Coordination, Administration):
    """A client for any number of threads.

        with Client("10.0.0.1:5000,10.0.0.2:5000") as client:
            client.put("key", b"value")

    `endpoints` are the KV addresses of one or more members, as a comma-separated string or a sequence of strings. The
    client discovers the other members and the leader from responses. It retries a request on other members until it
    succeeds or is rejected, or until `timeout_seconds` has passed. A retried write is applied at most once. Keys and
    values are bytes, or strings, which are encoded as UTF-8.

    The client also works with etcd 3.5 or later. In that case, `endpoints` must list all members, and a put, delete or
    transaction with an unknown outcome is retried only if it is a compare-and-swap on a key's revision.

    `prefer` lists endpoints to try before the leader for reads, watches and backups, such as a nearby read replica.

    The client uses TLS if `tls` is set or the endpoints start with https://. With `username` and `password`, it logs in
    when a node requires authentication, and again when the token expires.

    A request may raise these errors from `meteora.errors`:

    - `InvalidRequest`: the request is malformed or exceeds a limit.
    - `NotApplied`: no node served the request in time. The request had no effect.
    - `Overloaded`: the cluster is overloaded. The request had no effect.
    - `OutcomeUnknown`: a write got no response in time. It may have been applied, or may be applied later.
    - `Unauthenticated`: auth is enabled, and the client's credentials are missing or wrong.
    - `PermissionDenied`: none of the user's roles permits the request. The request had no effect.

    It may also raise these errors from `meteora.client`:

    - `NotSupported`: the cluster runs etcd or an older Meteora release, and lacks the feature.
    - `Conflict`: a condition of the request does not hold. The request had no effect.

    The client resolves host names for each new connection, and tries all their addresses. A copied or pickled client
    contains all settings, including the password. If you restore several processes from one memory snapshot, create a
    new client in each: otherwise their first writes could use the same request ids.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] = "127.0.0.1:5000",
        *,
        timeout_seconds: float = 5.0,
        username: str | None = None,
        password: str | None = None,
        tls: TlsConfig | None = None,
        prefer: str | Sequence[str] = (),
    ) -> None:
        """Create a client. It connects on its first request.

        Raises `ConfigurationError` for a malformed endpoint or timeout, a username without a password, or unusable
        certificates.
        """
        self._login = Login(username, password, has_certificate=tls is not None and tls.cert_file is not None)
        checked_seconds("timeout_seconds", timeout_seconds)
        target = target_of(endpoints, tls)
        routes = Routes(target.endpoints, preferred_of(prefer, target))
        self._calls = self._make_calls(target, self._login, timeout_seconds, routes)
        self._make_copy = partial(
            type(self),
            endpoints,
            timeout_seconds=timeout_seconds,
            username=username,
            password=password,
            tls=tls,
            prefer=prefer,
        )

    @classmethod
    def from_env(cls, **options: Any) -> Self:
        """Create a client from the CLI's environment variables. Constructor arguments in `options` override them.

        The variables are `METEORA_ENDPOINTS` and `METEORA_PREFER`; `METEORA_CACERT`, `METEORA_CERT`, `METEORA_KEY` and
        `METEORA_SERVER_NAME`; and `METEORA_USER` with `METEORA_PASSWORD_FILE` or `METEORA_PASSWORD`. Raises
        `ConfigurationError` for invalid settings.
        """
        return cls(**with_environment(options))

    def __reduce__(self) -> tuple[Callable[[], object], tuple[()]]:
        """Copy or pickle the client as a new client with the same settings."""
        return self._make_copy, ()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def get(
        self, key: bytes | str, *, serializable: bool = False, revision: int | None = None, at: Time | None = None
    ) -> bytes | None:
        """Return the value of `key`, or None if the key does not exist.

        By default, the read is linearizable: it reflects every write acknowledged before the call. With `serializable`,
        the read needs no quorum, but the value may be stale: see `get_serializable`.

        To read a past value, pass a `revision`, or a time such as `at="15m ago"`. This needs a quorum. Raises
        `HistoryGone` if the history no longer reaches back that far. Emits a `RuntimeWarning` if the time is uncertain
        by more than two seconds.
        """
        if revision is not None or at is not None:
            entry = self.entry(key, revision=revision, at=at)
            return None if entry is None else entry.value
        if serializable:
            return (self.get_serializable(key)).value
        return self._calls.get(as_bytes(key))

    def get_serializable(self, key: bytes | str) -> SerializableRead:
        """Return the value of `key` from the first node that responds, with a staleness bound if known.

        The node responds immediately from its local data, even if it can't reach its peers. A later read may return an
        older value from another node.
        """
        return self._calls.get_serializable(as_bytes(key))

    def put(
        self,
        key: bytes | str,
        value: bytes | str,
        *,
        if_revision: int | None = None,
        if_absent: bool = False,
        lease: HasLeaseId | None = None,
        ttl_seconds: float | None = None,
    ) -> int:
        """Set `key`. Return its new revision once a quorum has the write on disk.

        - `if_revision`: write only if the key is at this revision. Raises `Conflict` otherwise.
        - `if_absent`: write only if the key does not exist. Raises `Conflict` otherwise.
        - `lease`: attach the key to this lease. A put without a lease detaches the key from its previous lease.
        - `ttl_seconds`: expire the key after this time, never earlier. Rounding adds up to 2 s or 1/16 of the TTL.

        A put without these options works with every release. It returns 0 if the cluster does not support revisions, or
        if a retry can't recover the original result: on a node older than 0.6.0, or if the put was 500 or more writes
        ahead of this client's oldest unfinished write.
        """
        if if_absent or if_revision is not None or lease is not None or ttl_seconds is not None:
            return super().put(
                key, value, if_revision=if_revision, if_absent=if_absent, lease=lease, ttl_seconds=ttl_seconds
            )
        return self._calls.put(as_bytes(key), as_bytes(value))

    def delete(self, key: bytes | str, *, if_revision: int | None = None) -> int:
        """Delete `key` if it exists. Return the revision once a quorum has the write on disk.

        With `if_revision`, delete the key only if it is at that revision, and raise `Conflict` otherwise. A delete
        without this option works with every release, and returns 0 in the same cases as `put`.

        Deleting a missing key returns the latest revision, as on etcd. An `undo` of that revision reverts a different
        write, possibly another client's.
        """
        if if_revision is not None:
            return super().delete(key, if_revision=if_revision)
        return self._calls.delete(as_bytes(key))

    def delete_prefix(self, prefix: bytes | str) -> int:
        """Atomically delete all keys that start with `prefix`. Return the number of deleted keys."""
        begin = as_bytes(prefix)
        request = rpc_pb2.DeleteRangeRequest(key=begin or b"\x00", range_end=end_of_prefix(begin))
        return Count((self._calls.write(DELETE_RANGE, request)).deleted)
