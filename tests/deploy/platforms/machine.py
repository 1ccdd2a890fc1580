"""A virtual machine with systemd, Docker Engine and containerd. It reaches no network, and forgets all at its end.

It is User-mode Linux, which needs no KVM, and is about ten times as fast as an emulator.
"""

import os
import shlex
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.house.source import ROOT
from tests.polling import wait_until

BUILT = ROOT / "build" / "deploy"
IMAGE = "meteora-under-test"
"""The image of the Dockerfile, in Docker Engine and in containerd."""

PATIENCE_SECONDS = 600
"""The machine has one processor, and its system calls are slow."""

POLL_SECONDS = 3


class Shell:
    """Runs commands on one host. `entry` leads there, and takes a command line as its last argument."""

    def __init__(self, entry: Sequence[str], setup: str = "") -> None:
        self.entry, self.setup = entry, setup

    def attempt(self, commands: str, stdin: bytes = b"") -> tuple[int, str]:
        """Run commands until one fails. Return the status and stdout; a failed test shows stderr, too."""
        print(f"{time.strftime('%X')} $ {commands}", flush=True)
        line = shlex.join(["bash", "-eo", "pipefail", "-c", f"{self.setup}\n{commands}"])
        done = subprocess.run(
            [*self.entry, line], input=stdin, capture_output=True, timeout=PATIENCE_SECONDS, check=False
        )
        print((done.stdout + done.stderr).decode(errors="replace"), end="", flush=True)
        return done.returncode, done.stdout.decode().strip()

    def run(self, commands: str, stdin: bytes = b"") -> str:
        status, output = self.attempt(commands, stdin)
        assert status == 0, f"status {status} of: {commands}"
        return output

    def wait_for(self, commands: str) -> str:
        """Repeat commands until they succeed."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while (result := self.attempt(commands))[0]:
            assert time.monotonic() < deadline, f"never succeeded: {commands}"
            time.sleep(POLL_SECONDS)
        return result[1]

    def receive(self, folder: Path, *names: str) -> None:
        """Copy files and folders from this process's host into the working directory."""
        self.run("tar --extract --touch", subprocess.check_output(["tar", "--create", *names], cwd=folder))


@contextmanager
def virtual_machine(*tunnels: str, keeps_changes: bool = False) -> Iterator[Shell]:
    """Boot the machine, and yield root's shell. `tunnels` are options -L and -R of ssh."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        ssh = ["ssh", "-F", "none", "-S", str(folder / "ssh"), "-l", "root"]
        options = {
            # The machine ends with this connection.
            "ProxyCommand": shlex.join(_boot(folder, keeps_changes)),
            "BatchMode": "yes",
            "ExitOnForwardFailure": "yes",
            "LogLevel": "error",
            "StrictHostKeyChecking": "no",
            "UserKnownHostsFile": "/dev/null",
        }
        command = [*ssh, "-MN", *tunnels, *(f"-o{name}={value}" for name, value in options.items()), "machine"]
        connection = stack.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL))
        stack.callback(connection.terminate)
        try:
            wait_until(lambda: (folder / "ssh").exists() or connection.poll() is not None, "a boot", PATIENCE_SECONDS)
        finally:
            print(*(each.read_text(errors="replace") for each in folder.glob("console")))
        assert connection.poll() is None, "the machine did not boot"
        # Without the shared connection, a command must fail, and not look for a host of that name.
        yield Shell([*ssh, "-oProxyCommand=false", "machine"])


def _boot(scratch: Path, keeps_changes: bool) -> list[str]:
    # Each system call switches between two processes of the host, which takes half the time on one processor.
    processors = sorted(os.sched_getaffinity(0))
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    return [
        *("taskset", "--cpu-list", str(processors[worker % len(processors)])),
        *("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child"),
        *(str(Path(__file__).with_name("boot.sh")), str(BUILT), str(scratch), "keep" if keeps_changes else "forget"),
    ]


def load_image() -> None:
    """Unpack the image on the machine's disk once, because that takes minutes."""
    with virtual_machine(keeps_changes=True) as shell:
        shell.run("""
            cd /srv
            systemctl start docker
            docker load --quiet --input image.tar &
            ctr --namespace k8s.io images import image.tar
            wait $!
            systemctl stop docker.socket docker containerd
            rm image.tar
            sync
        """)


if __name__ == "__main__":
    load_image()
