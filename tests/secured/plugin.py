"""The plugin of `make test-secured`: every served cluster has TLS, auth, and tokens and a history of seconds.

The tests are the usual ones. Their clients, commands and channels get the CA and a login by default.
"""

import os
from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from meteora.node.disk.history import History
from meteora.retention import Retention
from tests.secured.exceptions import AS_ROOT, EXCLUDED, WITH_WHOLE_HISTORY
from tests.secured.protection import PASSWORD, ROOT, USER, TlsAndAuth
from tests.secured.site import sitecustomize
from tests.server.served import Protection

HISTORY_SECONDS = 3.0


def _is_among(test: pytest.Item, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(test.nodeid, f"tests/{pattern}*") for pattern in patterns)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for test in items:
        for reason, patterns in EXCLUDED.items():
            if _is_among(test, patterns):
                test.add_marker(pytest.mark.skip(reason=reason))


@pytest.fixture(scope="session", autouse=True)
def tls_and_auth(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsAndAuth]:
    protection = TlsAndAuth(tmp_path_factory.mktemp("certificates"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Protection, "current", protection)
        patch.setenv("PYTHONPATH", str(Path(sitecustomize.__file__).parent), prepend=os.pathsep)
        patch.setenv("METEORA_CACERT", str(protection.ca))
        patch.setenv("METEORA_PASSWORD", PASSWORD)
        yield protection


@pytest.fixture(autouse=True)
def user_and_history(request: pytest.FixtureRequest, tls_and_auth: TlsAndAuth) -> Iterator[None]:
    user = ROOT if _is_among(request.node, AS_ROOT) else USER
    with pytest.MonkeyPatch.context() as patch:
        if not _is_among(request.node, WITH_WHOLE_HISTORY):
            patch.setattr(History, "retention", Retention(seconds=HISTORY_SECONDS))
        patch.setattr(tls_and_auth, "user", user)
        patch.setenv("METEORA_USER", user)
        for client, defaults in sitecustomize.client_defaults().items():
            patch.setattr(client.__init__, "__kwdefaults__", defaults)
        yield
