"""The processes of `meteora lock`: they end with the lock, and have their terminal and signals as usual."""

# ruff: noqa: F811  tests name the imported fixtures

import os
import select
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.client.conftest import PATIENT_SECONDS
from tests.client.test_commands import METEORA, begin, client, run  # noqa: F401  fixtures
from tests.polling import wait_until

STUBBORN = """(setsid sh -c 'trap "" TERM; echo $$ $0; exec sleep 60' $PPID &); sleep 60"""
"""Leaves an orphan in another session that ignores SIGTERM. Prints its id and that of the supervisor."""


def state_of(pid):
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    return "Z"


def is_alive(pid):
    return state_of(pid) != "Z"


@pytest.mark.parametrize(("victim", "name"), [("holder", "SIGKILL"), ("holder", "SIGSTOP"), ("supervisor", "SIGKILL")])
def test_work_ends_with_its_holder(begin, victim, name):
    holder = begin("lock", "--ttl", "3", f"work/{victim}-{name}", "sh", "-c", STUBBORN)
    orphan, supervisor = map(int, holder.stdout.readline().split())
    os.kill(holder.pid if victim == "holder" else supervisor, signal.Signals[name])
    wait_until(lambda: not is_alive(orphan) and not is_alive(supervisor))


def test_work_of_a_lost_term_ends_before_the_next_term(begin, client):
    holder = begin("elect", "work/term", "sh", "-c", STUBBORN)
    orphan, _ = holder.stdout.readline().split()
    client.revoke_lease(client.leader("work/term").lease_id)
    assert holder.stdout.readline()
    assert not is_alive(orphan)


def test_lock_is_held_until_the_last_process_has_stopped(begin, client):
    child = "trap 'echo stops; read line; exit' TERM; echo; while :; do sleep 0.01; done"
    holder = begin("lock", "work/slow", "sh", "-c", 'sh -c "$0"; true', child)
    holder.stdout.readline()
    holder.terminate()
    assert holder.stdout.readline() == "stops\n"
    assert client.leader("work/slow")
    holder.communicate("\n", PATIENT_SECONDS)
    assert holder.returncode == 128 + signal.SIGTERM


def test_signal_that_comes_twice_kills_nothing(endpoints):
    program = "from meteora.cli import locked_command, main; locked_command.REPEAT_SECONDS = 60; main()"
    # The job speaks after its exec: until then it has the trap, and would swallow the signal.
    job = "sh -c 'echo; exec sleep 60'"
    script = f"trap 'echo stops; read id; kill $id; sleep 0.3; echo clean; exit' TERM; {job} & wait"
    words = [sys.executable, "-c", program, "lock", "-a", endpoints, "work/twice", "sh", "-c", script]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
        holder.stdout.readline()
        holder.terminate()
        assert holder.communicate(f"{holder.pid}\n", PATIENT_SECONDS)[0] == "stops\nclean\n"


def test_sigint_without_a_terminal_ends_all_work(endpoints):
    command = "import os, subprocess; subprocess.Popen(['sleep', '60']); os.kill(os.getpid(), 2)"
    words = [METEORA, "lock", "-a", endpoints, "work/interrupted", "env", "--default-signal", sys.executable]
    # The work has the same pipes, so this waits for its end, too.
    ended = subprocess.run(
        [*words, "-c", command], capture_output=True, start_new_session=True, timeout=PATIENT_SECONDS, check=False
    )
    assert ended.returncode == 128 + signal.SIGINT


@pytest.mark.parametrize(("ending", "survives"), [("exit 0", True), ("exit 3", True), ("kill -9 $$", False)])
def test_background_job_survives_only_a_normal_exit(run, ending, survives):
    script = f"sleep 60 & echo $!; {ending}"
    _, output, errors = run("lock", "--timeout", str(PATIENT_SECONDS), "work/job", "sh", "-c", script)
    assert output, errors
    job = int(output)
    assert is_alive(job) == survives
    if survives:
        os.kill(job, signal.SIGKILL)
        os.waitpid(job, 0)


class Terminal:
    """The user's side of a terminal with an interactive shell."""

    def __init__(self, descriptor):
        self._descriptor = descriptor
        self._unread = ""

    def type(self, text):
        os.write(self._descriptor, text.encode())

    def expect(self, text):
        """Wait for a text, and return the output before it."""
        while text not in self._unread:
            assert select.select([self._descriptor], [], [], PATIENT_SECONDS)[0], self._unread
            self._unread += os.read(self._descriptor, 4096).decode()
        before, _, self._unread = self._unread.partition(text)
        return before


@pytest.fixture
def terminal(begin):
    login = """
import os, signal
for name in ("INT", "QUIT", "HUP", "PIPE", "TSTP", "TTIN", "TTOU"):
    signal.signal(signal.Signals["SIG" + name], signal.SIG_DFL)
os.login_tty(0)
os.system("stty -echo")
os.execlp("bash", "bash", "--norc", "--noediting", "+o", "history")
"""
    environment = {**os.environ, "PS1": "prompt>", "PATH": f"{METEORA.parent}:{os.environ['PATH']}"}
    own, other = os.openpty()
    with subprocess.Popen([sys.executable, "-c", login], stdin=other, env=environment), ExitStack() as stack:
        stack.callback(os.close, own)
        os.close(other)
        terminal = Terminal(own)
        terminal.expect("prompt>")
        yield terminal


def test_command_and_its_pipeline_share_the_terminal(terminal):
    terminal.type("meteora lock tty/pipe sh -c 'read a; echo $a; yes' | (read a; read b </dev/tty; echo $a-$b)\n1\n2\n")
    assert terminal.expect("prompt>").strip() == "1-2"


def test_command_that_handles_ctrl_c_goes_on(terminal):
    terminal.type("""meteora lock tty/trap sh -c 'trap "" INT QUIT; echo runs; read a; exit $a'\n""")
    terminal.expect("runs")
    terminal.type("\x03\x1c7\necho status $?\n")
    terminal.expect("status 7")


@pytest.mark.parametrize("script", ['sh -c "$J" & wait', 'setsid -f sh -c "$J"; read line'])
def test_ctrl_c_ends_the_script_and_all_work(terminal, client, script):
    terminal.type(f"J='echo $$ runs; exec sleep 60' C='{script}' ")
    terminal.type("""bash -c 'meteora lock tty/script sh -c "$C"; echo goes on'\n""")
    job = int(terminal.expect("runs"))
    terminal.type("\x03")
    assert terminal.expect("prompt>").strip() == ""
    assert not is_alive(job)
    wait_until(lambda: client.leader("tty/script") is None)


def test_ctrl_c_lets_the_children_clean_up(terminal):
    terminal.type("""J='trap "sleep 0.3; echo clean; exit" INT; echo runs; read line' """)
    terminal.type("""meteora lock tty/clean sh -c 'env --default-signal sh -c "$J" </dev/tty & wait'\n""")
    terminal.expect("runs")
    terminal.type("\x03")
    assert terminal.expect("prompt>").strip() == "clean"


def test_ctrl_z_stops_the_command_until_fg(terminal):
    terminal.type("meteora lock tty/stop sh -c 'echo $$ runs; read a; exit $a'\n")
    command = int(terminal.expect("runs"))
    terminal.type("\x1a")
    terminal.expect("prompt>")
    wait_until(lambda: state_of(command) == "T")
    terminal.type("fg; echo status $?\n7\n")
    terminal.expect("status 7")


def test_command_inherits_files_and_ignored_signals(terminal):
    terminal.type("(trap '' HUP; meteora lock tty/nohup sh -c 'kill -HUP 0; cat <&7' 7<<<text; echo $?)\n")
    assert terminal.expect("prompt>").split() == ["text", "0"]
