"""The client of a command that outlives its certificate."""

import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

from meteora.client import Client
from meteora.errors import ConfigurationError


class CurrentClient:
    """A client that is made again when its TLS files change, because a client reads them only once."""

    def __init__(self, **settings: Any) -> None:
        self._settings = settings
        tls = settings["tls"]
        names = (tls.ca_file, tls.cert_file, tls.key_file) if tls else ()
        self._files = [Path(name) for name in names if name]
        self._lock = threading.Lock()
        self._clients = [Client(**settings)]
        """The current client, after the one that it has replaced: another thread may still use that."""
        self._contents = self._read()

    def get(self) -> Client:
        """Return a client with the latest usable files. Blocks."""
        with self._lock:
            with suppress(OSError, ConfigurationError):  # A renewal may have replaced only one of the files.
                if (contents := self._read()) != self._contents:
                    client = Client(**self._settings)
                    for old in self._clients[:-1]:
                        old.close()
                    self._clients, self._contents = [self._clients[-1], client], contents
            return self._clients[-1]

    def _read(self) -> list[bytes]:
        """Return the contents of the files, but of no pipe: that can be read only once."""
        return [file.read_bytes() for file in self._files if file.is_file()]

    def close(self) -> None:
        """Close all connections."""
        for client in self._clients:
            client.close()
