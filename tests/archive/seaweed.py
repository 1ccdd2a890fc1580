"""A real S3 server on the loopback: SeaweedFS."""

import json
import shutil
import subprocess
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Self

from tests.polling import wait_until

WEED = shutil.which("weed")

START_SECONDS = 120.0


class Seaweed:
    """A server with the bucket `archives`."""

    def __init__(self, folder: Path, free_port: Callable[[], int]) -> None:
        folder.mkdir(parents=True)
        ports = {
            f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")
        }
        identity = {"name": "test", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin"]}
        (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        options = {
            **ports,
            "dir": folder,
            "ip": "127.0.0.1",
            "ip.bind": "127.0.0.1",
            "master.telemetry": "false",
            "master.volumeSizeLimitMB": 256,
            "volume.max": 100,
            "volume.minFreeSpace": "100MiB",
            "filer.localSocket": "filer.sock",
            "s3": "true",
            "s3.config": folder / "s3.json",
            "s3.ip.bind": "127.0.0.1",
            "s3.localSocket": "s3.sock",
            "s3.port.iceberg": 0,
        }
        self._command = [str(WEED), "server", *(f"-{name}={value}" for name, value in options.items())]
        self._folder = folder
        self._ports = ports
        self.environment = {
            "AWS_ENDPOINT": f"http://127.0.0.1:{ports['s3.port']}",
            "AWS_ALLOW_HTTP": "true",
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "key",
            "AWS_SECRET_ACCESS_KEY": "secret",
        }
        """With these variables, a client asks no other host for credentials."""

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen(self._command, cwd=self._folder, stdout=log, stderr=log, env={})
        try:
            wait_until(self._is_ready, "the S3 server takes a file", START_SECONDS)
        except BaseException:
            self.kill()
            raise

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def _is_ready(self) -> bool:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        file = f"http://127.0.0.1:{self._ports['filer.port']}/buckets/archives/ready"
        with suppress(OSError):
            opener.open(f"{self.environment['AWS_ENDPOINT']}/status", timeout=5).close()
            opener.open(urllib.request.Request(file, b"yes", method="PUT"), timeout=30).close()
            return True
        return False
