"""The units and the runbooks of docs/deployment/systemd.md under real systemd, with mutual TLS and auth.

The tests share one cluster, and run in order. Host 2 is the backup host, and has its data on a mount.
"""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from meteora.cli.exit_status import FAILED, USAGE
from tests.deploy.platforms.machine import PATIENCE_SECONDS, virtual_machine
from tests.deploy.platforms.next_wheel import NEXT_VERSION, build_next_wheel
from tests.deploy.platforms.runbook import Step, steps
from tests.deploy.platforms.systemd_hosts import PAGE, Hosts, filled, raft_addresses
from tests.polling import wait_until

THREE, FIVE = (1, 2, 3), (1, 2, 3, 4, 5)
BACKUP_PLACES = {"the backup host": [2], "each other host": [1, 3], "each host": THREE}
LOSE_DISK = "systemctl kill --signal KILL meteora; systemctl stop meteora; find /var/lib/meteora/ -mindepth 1 -delete"


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    with virtual_machine() as machine:
        yield Hosts(machine)


def checked(hosts: Hosts, check: Step, members: Sequence[int]) -> dict[int, list[str]]:
    """Type a check on the first member until all answer as voters. Return the table's rows; all have the first key."""
    hosts.wait_until_ready(members)
    rows: dict[int, list[str]] = {}

    def is_settled() -> bool:
        table = hosts[members[0]].wait_for(check.commands)
        rows.clear()
        rows.update((int(number), rest.split()) for number, rest in re.findall(r"^(\d) +(.*)", table, re.MULTILINE))
        return all(row[0] in {"leader", "follower"} for row in rows.values()) and rows[members[0]][-1] != "-"

    wait_until(is_settled, "a table of voters", PATIENCE_SECONDS)
    assert set(rows) == set(members)
    assert all("first" in hosts.keys(each) for each in members)
    hosts.run(members, "systemctl is-enabled meteora")
    return rows


def checksums(folder: str) -> str:
    return f"cd {folder}; find identity raft kv* -type f | sort | xargs md5sum"


def wait_until_archived(hosts: Hosts, revision: int) -> None:
    hosts[2].wait_for(f"find /var/lib/meteora-archive/ | grep -E '/(bases/|changes/.*-){revision:010}-'")


def test_install(hosts: Hosts) -> None:
    *_, start, check = steps(PAGE, "Install")
    hosts.prepare_shared_files()
    hosts.add(THREE)
    hosts[2].run("mkdir -p /var/lib/volume/lost+found")
    volume = "/var/lib/volume /var/lib/private/meteora none bind"
    hosts.follow(steps(PAGE, "A volume for the data"), {"the new host": [2]}, volume=volume)
    # The unit must bring its volume back.
    hosts[2].run("systemctl stop /var/lib/private/meteora")
    hosts.follow([start], {"each new host": THREE})
    hosts.wait_until_ready(THREE)
    hosts.call(1, "Auth/UserAdd", name="root", options={"noPassword": True})
    hosts.call(1, "Auth/UserGrantRole", user="root", role="root")
    hosts.call(1, "Auth/AuthEnable")
    hosts.put(1, "first")
    checked(hosts, check, THREE)
    hosts[2].run("test -s /var/lib/volume/identity")


def test_backups(hosts: Hosts) -> None:
    *runbook, check = steps(PAGE, "Backups")
    hosts.follow(runbook, BACKUP_PLACES)
    wait_until_archived(hosts, hosts.put(1, "backed up"))
    assert re.search(
        r"03:15.*meteora-\w+\.backup.*All needed files are intact", hosts[2].wait_for(check.commands), re.DOTALL
    )


def test_timer_takes_the_backup_that_a_host_has_missed(hosts: Hosts) -> None:
    before = hosts[2].run("ls /var/lib/meteora-backups/*.backup | wc -l")
    hosts[2].run("""
        systemctl stop meteora-backup.timer
        touch --date '2 days ago' /var/lib/systemd/timers/stamp-meteora-backup.timer
        systemctl start meteora-backup.timer
    """)
    hosts[2].wait_for(f"test $(ls /var/lib/meteora-backups/*.backup | wc -l) -gt {before}")
    hosts[2].wait_for("test $(systemctl is-active meteora-backup) = inactive")


def test_lost_disk_of_the_founder(hosts: Hosts) -> None:
    *runbook, check = steps(PAGE, "Replace a failed disk")
    hosts[1].run(LOSE_DISK)
    hosts.wait_until_ready([3])
    hosts.follow(runbook, {"the affected host": [1], "a healthy host": [3]}, id=1)
    checked(hosts, check, THREE)


def test_grow(hosts: Hosts) -> None:
    _, *runbook, check = steps(PAGE, "Grow to five nodes")
    hosts.add([4, 5])
    hosts.follow(runbook, {"each host": FIVE, "each new host": [4, 5]})
    checked(hosts, check, FIVE)


def test_recovery_from_the_fourth_of_five_nodes(hosts: Hosts) -> None:
    stop, compare, recover, join, check = steps(PAGE, "Recover from quorum loss")
    hosts[5].run("systemctl stop meteora")
    hosts.wait_until_ready([4])
    hosts.put(4, "only on the survivor")
    keys = hosts.keys(4)
    hosts.run(THREE, LOSE_DISK)
    hosts.follow([stop], {"each host": FIVE}, cluster=raft_addresses(FIVE))
    ends = {}
    for number in (4, 5):
        status, output = hosts[number].attempt(compare.commands)
        ((entry, term),) = re.findall(r"ends at entry (\d+), of term (\d+)", output)
        ends[number] = int(term), int(entry)
        assert status == FAILED
    assert ends[4] > ends[5]
    before = {each: hosts[each].run(checksums("/var/lib/meteora")) for each in ends}

    assert hosts[4].attempt(filled(recover, copy="/missing/copy"))[0], "no recovery without a copy"
    hosts.follow([recover, join], {"the survivor": [4], "each other host": [1, 2, 3, 5]})
    assert hosts[4].attempt(join.commands)[0] == 1, "the step is harmless on the wrong host"

    checked(hosts, check, FIVE)
    assert hosts.keys(5) == keys
    assert hosts[4].run(checksums("/var/lib/private/meteora.before-*")) == before[4]
    assert hosts[5].run(checksums("/var/lib/meteora/.before-*")) == before[5]
    assert "no corruption" in hosts[4].run("/opt/meteora/bin/meteora verify -d /var/lib/private/meteora.before-*")


def test_shrink(hosts: Hosts) -> None:
    *runbook, check = steps(PAGE, "Shrink to three nodes")
    hosts.follow(runbook, {"one remaining host": [1], "each removed host": [4, 5], "each remaining host": THREE})
    checked(hosts, check, THREE)
    hosts.run([4, 5], "! systemctl is-enabled meteora && ! systemctl is-active meteora")


def test_wrong_settings_cause_no_restart(hosts: Hosts) -> None:
    hosts[5].run("echo METEORA_ID=five >> /etc/meteora/meteora.env; ! systemctl start meteora")
    state = hosts[5].run("systemctl show --property SubState,ExecMainStatus meteora")
    assert set(state.split()) == {"SubState=failed", f"ExecMainStatus={USAGE}"}


def test_restore_to_a_time(hosts: Hosts) -> None:
    verify, stop, restore, join, check = steps(PAGE, "Point-in-time recovery")
    wait_until_archived(hosts, hosts.put(1, "before the time"))
    keys = hosts.keys(1)
    at = hosts[2].run("sleep 5; date '+%F %T'; sleep 5")
    wait_until_archived(hosts, hosts.put(1, "after the time"))
    hosts.follow([verify, stop], BACKUP_PLACES)
    assert hosts[2].attempt(filled(restore, at="2001-01-01 00:00"))[0]
    hosts[2].run("! systemctl is-enabled meteora && ! systemctl is-active meteora")

    hosts.run(THREE, "systemctl start --no-block meteora")
    hosts[1].wait_for("journalctl --unit meteora --grep 'host2.*finish the restore'")

    hosts.follow([stop, restore, join], BACKUP_PLACES, at=at)
    checked(hosts, check, THREE)
    assert all(hosts.keys(each) == keys for each in THREE)
    assert hosts.call(1, "Auth/AuthStatus")["enabled"]
    hosts.run(THREE, "ls /var/lib/meteora/.before-*/identity")
    wait_until_archived(hosts, hosts.put(1, "after the restore"))


def test_second_restore_from_the_timers_backup(hosts: Hosts) -> None:
    _, stop, restore, join, check = steps(PAGE, "Point-in-time recovery")
    file = hosts[2].run("ls /var/lib/meteora-backups/*.backup").split()[1]
    restore = Step(restore.text, restore.commands.replace('--from-archive "$archive" --at "$at"', file))
    revision = hosts.put(1, "before the second restore")
    hosts.follow([stop, restore, join], BACKUP_PLACES)
    checked(hosts, check, THREE)
    assert hosts.keys(3) == {"first", "backed up"}
    assert hosts.put(1, "after the second restore") > revision


def test_upgrade(hosts: Hosts, tmp_path: Path) -> None:
    prepare, replace, check = steps(PAGE, "Upgrade")
    wheel = build_next_wheel(tmp_path).name
    archiver = hosts[2].run("systemctl show --property MainPID meteora-archive")
    rows = checked(hosts, prepare, THREE)
    for number in sorted(THREE, key=lambda each: rows[each][0] == "leader"):
        hosts[number].receive(tmp_path, wheel)
        hosts.follow([replace], {"the next host": [number]}, package=wheel)
        assert checked(hosts, check, [number, *set(THREE) - {number}])[number][-1] == NEXT_VERSION
    assert hosts[2].run("systemctl show --property MainPID meteora-archive") != archiver
    wait_until_archived(hosts, hosts.put(1, "after the upgrade"))


def test_watchdog_restarts_only_a_stopped_process(hosts: Hosts) -> None:
    hosts[3].run("systemctl kill --signal STOP meteora")
    hosts[3].wait_for("journalctl --unit meteora --grep 'Watchdog timeout'")
    hosts.wait_until_ready([3])
    assert "first" in hosts.keys(3)
    assert [hosts[each].run("systemctl show --value --property NRestarts meteora") for each in THREE] == ["0", "0", "1"]
