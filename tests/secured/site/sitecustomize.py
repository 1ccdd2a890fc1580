"""Gives the Python programs that tests start the CA and the login that commands take from the environment."""

import os
import sys


def client_defaults() -> dict[type, dict[str, object]]:
    """Return new defaults for the keyword arguments of each client class."""
    from meteora.client import AsyncClient, Client, TlsConfig  # noqa: PLC0415  commands must start as they always do

    access = {
        "tls": TlsConfig(ca_file=os.environ["METEORA_CACERT"]),
        "username": os.environ["METEORA_USER"],
        "password": os.environ["METEORA_PASSWORD"],
    }
    return {kind: {**kind.__init__.__kwdefaults__, **access} for kind in (AsyncClient, Client)}


_is_command = any(word.rpartition("/")[2] == "meteora" for word in sys.orig_argv[1:3])
if __name__ == "sitecustomize" and "METEORA_USER" in os.environ and not _is_command:
    if "gevent.monkey.patch_all()" in sys.orig_argv[-1]:
        # The program patches before it imports the client.
        import gevent.monkey

        gevent.monkey.patch_all()
    for client, defaults in client_defaults().items():
        client.__init__.__kwdefaults__ = defaults
