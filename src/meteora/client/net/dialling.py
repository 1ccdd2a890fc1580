"""Socket dialing: resolve a host name with getaddrinfo, and race its addresses as in RFC 8305.

Both clients resolve and connect through `in_thread`, because getaddrinfo can block for a long time.
"""

# Python would import this module on the first name lookup. A child forked during that import would deadlock.
import encodings.idna  # noqa: F401
import errno
import os
import selectors
import socket
import ssl
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, InvalidStateError
from typing import Any, Final, TypeVar

from meteora.client.core.threads import ensure_threads_start
from meteora.clocks import monotonic
from meteora.http2.dialling import ATTEMPT_DELAY_SECONDS, Address, cause_of, interleave_families

T = TypeVar("T")

DIAL_SECONDS: Final = 3.0
"""Base timeout in seconds for connecting, and for handshakes. TCP retransmits a lost SYN after one second."""

JOIN_SECONDS: Final = 1.0
"""Maximum seconds that `close` waits for threads. A name lookup can't be interrupted, and may take longer."""

POLL_SECONDS: Final = 0.002
"""Seconds between checks while `close` waits for threads."""

Selector: Final = getattr(selectors, "PollSelector", selectors.SelectSelector)
"""A selector class that needs no file descriptor of its own."""


class NameNotFound(OSError):
    """A host name could not be resolved."""


class _OwnedThread(threading.Thread):
    def __init__(self, work: Callable[[], None], owner: object) -> None:
        super().__init__(target=work, name="meteora dials", daemon=True)
        self.owner_id = id(owner)


def pauses_for_threads(owner: object) -> Iterator[float]:
    """Yield sleep intervals until the threads of `owner` have exited, for at most `JOIN_SECONDS`."""
    end_seconds = monotonic() + JOIN_SECONDS
    while not sys.is_finalizing() and monotonic() < end_seconds:
        others = (each for each in threading.enumerate() if each.ident != threading.get_ident())
        if not any(isinstance(each, _OwnedThread) and each.owner_id == id(owner) for each in others):
            return
        yield POLL_SECONDS


def in_thread(work: Callable[[], T], give_back: Callable[[T], object], owner: object = None) -> Future[T]:
    """Run `work` in a new thread, or inline if no thread can be started.

    If the returned future is cancelled, pass the result to `give_back` for cleanup.
    """
    future: Future[T] = Future()

    def run() -> None:
        try:
            result = work()
        except Exception as error:  # noqa: BLE001  the caller of `result` gets it
            _settle(future.set_exception, error)
        else:
            if not _settle(future.set_result, result):
                give_back(result)

    try:
        ensure_threads_start()
        _OwnedThread(run, owner).start()
    except RuntimeError:
        # Python can't start threads during interpreter shutdown.
        run()
    return future


def _settle(settle: Callable[[Any], None], outcome: object) -> bool:
    try:
        settle(outcome)
    except InvalidStateError:
        return False
    return True


def connected_socket(host: str, port: int, is_aborted: Callable[[], bool]) -> socket.socket:
    """Return a non-blocking socket connected to `host`.

    Raise `NameNotFound` if the name can't be resolved, or another `OSError` if none of its addresses is reachable.
    """
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        raise NameNotFound(error.errno, error.strerror) from error
    except UnicodeError as error:
        raise NameNotFound(0, "it is not a valid name") from error
    return _first_to_connect(interleave_families([(family, address) for family, _, _, _, address in found]), is_aborted)


def _first_to_connect(addresses: Sequence[Address], is_aborted: Callable[[], bool]) -> socket.socket:
    waiting = list(addresses)
    failures: list[OSError] = []
    end_seconds = monotonic() + DIAL_SECONDS + ATTEMPT_DELAY_SECONDS * len(addresses)
    with Selector() as attempts:
        try:
            while (waiting or attempts.get_map()) and monotonic() < end_seconds and not is_aborted():
                if waiting:
                    _begin(*waiting.pop(0), attempts, failures)
                for key, _ in attempts.select(ATTEMPT_DELAY_SECONDS) if attempts.get_map() else ():
                    attempt: socket.socket = attempts.unregister(key.fileobj).data
                    number = attempt.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                    if number == 0:
                        attempt.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                        return attempt
                    attempt.close()
                    failures.append(OSError(number, os.strerror(number)))
        finally:
            for key in list(attempts.get_map().values()):
                key.data.close()
    raise cause_of(failures) if failures else TimeoutError(errno.ETIMEDOUT, "no answer")


def _begin(family: int, address: Any, attempts: selectors.BaseSelector, failures: list[OSError]) -> None:
    attempt = socket.socket(family, socket.SOCK_STREAM)
    try:
        attempt.setblocking(False)
        number = attempt.connect_ex(address)
        if number not in (0, errno.EINPROGRESS, errno.EWOULDBLOCK):
            raise OSError(number, os.strerror(number))
        attempts.register(attempt, selectors.EVENT_WRITE, attempt)
    except OSError as error:
        attempt.close()
        failures.append(error)


def with_tls(
    context: ssl.SSLContext, sock: socket.socket, server_name: str, is_aborted: Callable[[], bool]
) -> ssl.SSLSocket:
    """Wrap `sock` in TLS and complete the handshake. Raise `OSError`, including `ssl.SSLError`, on failure."""
    tls = context.wrap_socket(sock, server_hostname=server_name, do_handshake_on_connect=False)
    end_seconds = monotonic() + DIAL_SECONDS
    try:
        while monotonic() < end_seconds and not is_aborted():
            try:
                tls.do_handshake()
            except ssl.SSLWantReadError:
                _wait_for(tls, selectors.EVENT_READ)
            except ssl.SSLWantWriteError:
                _wait_for(tls, selectors.EVENT_WRITE)
            else:
                return tls
        raise TimeoutError(errno.ETIMEDOUT, "no answer to the TLS handshake")
    except BaseException:
        tls.close()
        raise


def _wait_for(sock: socket.socket, event: int) -> None:
    with Selector() as selector:
        selector.register(sock, event)
        selector.select(ATTEMPT_DELAY_SECONDS)
