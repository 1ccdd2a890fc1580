"""Detection of application servers and libraries that break the client's event loop."""

import sys
import warnings
from typing import Final

_EVENTLET: Final = (
    "Meteora's AsyncClient, locks, leases, jobs, watches, mirrors and shared state don't work under eventlet's "
    "monkey patch: use gevent or threads, for example `celery worker --pool gevent` or `gunicorn --worker-class "
    "gthread`"
)
_UWSGI_WITHOUT_THREADS: Final = (
    "uWSGI stops Meteora's thread between requests, so locks expire and settings lag: start it with --enable-threads"
)
_UWSGI_MASTER: Final = (
    "Meteora has started a thread in uWSGI's master, so new workers can hang: start uWSGI with --lazy-apps or"
    " --py-call-uwsgi-fork-hooks, or use no mirror, shared state or lock during the import"
)


def is_green(module: str) -> bool:
    """Return whether eventlet has monkey-patched a module."""
    is_patched = getattr(sys.modules.get("eventlet.patcher"), "is_monkey_patched", None)
    return bool(is_patched and is_patched(module))


def refuse_eventlet(*, needs_thread: bool = True) -> None:
    """Raise `RuntimeError` if eventlet has patched sockets, or if an event loop would block all green threads."""
    if is_green("socket") or (needs_thread and is_green("thread") and not is_green("select")):
        raise RuntimeError(_EVENTLET)


def warn_of_uwsgi() -> None:
    """Warn if uWSGI would not run background threads, or could fork while such a thread holds the GIL."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "opt"):
        return
    if not getattr(uwsgi, "has_threads", True):
        warnings.warn(_UWSGI_WITHOUT_THREADS, RuntimeWarning, stacklevel=1)
    will_fork = not (uwsgi.worker_id() or uwsgi.mule_id()) and (uwsgi.masterpid() or uwsgi.numproc > 1)
    if will_fork and not _is_on(uwsgi.opt.get("py-call-uwsgi-fork-hooks")):
        warnings.warn(_UWSGI_MASTER, RuntimeWarning, stacklevel=1)


def _is_on(option: object) -> bool:
    """Return whether a uWSGI option is enabled. Values from a configuration file are bytes."""
    return option.lower() not in (b"false", b"off", b"no", b"0") if isinstance(option, bytes) else bool(option)
