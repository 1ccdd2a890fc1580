"""A script of etcdctl's commands, for a real etcd and for Meteora: the same output but for ids and numbers."""

import os
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.etcd.real_etcd import etcd_version, program, running_etcd
from tests.server.served import served_cluster

COMMANDS = r"""
put a 1
put a 2 --prev-kv
get a
get a --rev 2
get a -w fields
get a -w json
put b 2
put c 3
get a c
get --prefix '' --keys-only
get --prefix '' --count-only -w fields
get --from-key b --limit 1
get --prefix '' --sort-by VALUE --order DESCEND --print-value-only
get ''
get b --rev 1000
del a --prev-kv
del none
del --prefix c
txn <<< mod("b") > "0"\n\nput b new\nget b\n\nget b\n\n
txn <<< val("b") = "other"\n\nput b new\n\ndel b\nget b\n\n
put b --ignore-value
compaction 3
compaction 3
compaction 100
get b --rev 2
lease timetolive 1234
lease revoke 1234
lease keep-alive --once 1234
lease list
put x y --lease=4d2
lease grant 100
lease list
lock l echo held
watch --rev 4 --prefix '' >>> 16
elect e me >>> 2
member list
endpoint status
endpoint health
endpoint hashkv
defrag
alarm list
alarm disarm
snapshot save SNAPSHOT
move-leader 99
member remove 99
member promote 99
member update 99 --peer-urls=http://127.0.0.1:22499
member add new --learner --peer-urls=http://127.0.0.1:22499
member list
user add u:pw
user add u:pw
role add r
role add r
role grant-permission r --prefix readwrite k
role get r
role get none
user grant-role u r
user grant-role u none
user get u --detail
auth enable
user add root:pw
auth enable
user list
put k1 v
--user u:wrong get k1
--user u:pw put k1 v
--user u:pw put x v
--user u:pw get --prefix k
--user u:pw get --prefix ''
--user u:pw role list
--user u:pw user get u
--user u:pw user get root
--user u:pw endpoint health
--user root:pw auth status
--user root:pw role list
--user root:pw role get root
--user root:pw role delete root
--user root:pw user delete root
--user root:pw role revoke-permission r k l
--user root:pw role revoke-permission r k l
--user u:pw get k1
--user root:pw user revoke-role u r
--user root:pw user revoke-role u r
--user root:pw user delete u
--user root:pw role delete r
--user root:pw auth disable
role list
get k1
"""
"""`<<<` is followed by the input. `>>>` is followed by the lines after which a command is interrupted."""

SINCE_3_5 = ("--count-only", "auth status")
"""etcdctl 3.4 lacks these, and would print its usage for both servers."""

PATIENCE = ("--dial-timeout=60s", "--command-timeout=60s")
"""On a busy machine, a command takes longer than etcdctl waits."""

DIFFERING = (
    (r"^\{\"level\".*\n", ""),
    (r"\"(cluster|member)_id\":\d+", r'"\1_id":ID'),
    (r"\"(ClusterID|MemberID)\" : \d+", r'"\1" : ID'),
    (r"^\S+, (started|unstarted), [^,]*,", r"ID, \1, NAME,"),
    # Since 3.6, the status has the version of the storage, its use and its quota, and a hash has its revision.
    (
        r"^(SERVER), \w+, [\d.]+, (?:[\d.]*, )?(?:[\d.]+(?: \w?B|%), )+((?:true|false), \w+), \d+, \d+, \d+,",
        r"\1, ID, VERSION, SIZE, \2, TERM, INDEX,",
    ),
    (r"^(SERVER), \d+(, \d+)?$", r"\1, HASH"),
    (r"took (= )?\S+", "took TIME"),
    # A new etcd names the version of its storage only after some seconds.
    (r"^Server version .*\n", ""),
    (r"AuthRevision: \d+", "AuthRevision: NUMBER"),
    (r"Member +\w+ added (as learner )?to cluster +\w+", r"Member ID added \1to cluster ID"),
    (r"ETCD_INITIAL_CLUSTER=.*", "ETCD_INITIAL_CLUSTER=MEMBERS"),
    (r"\b[0-9a-f]{10,16}\b", "ID"),
)
"""Values that differ between two servers, with their replacements."""


class Terminal:
    """Runs etcdctl for one server."""

    def __init__(self, address: str, folder: Path) -> None:
        self.folder = folder
        self.address = address
        self.program = program("etcdctl")

    def run(self, line: str) -> str:
        line, _, given = line.partition(" <<< ")
        line, _, count = line.partition(" >>> ")
        words = [str(self.folder / "snapshot") if word == "SNAPSHOT" else word for word in shlex.split(line)]
        process = subprocess.Popen(
            [self.program, "--endpoints", self.address, *PATIENCE, *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env={**os.environ, "ETCDCTL_API": "3"},
            text=True,
        )
        with process:
            if count:
                output = "".join(process.stdout.readline() for _ in range(int(count)))
                process.terminate()
            else:
                output, _ = process.communicate(given.replace(r"\n", "\n"))
        lines = self.common(output).splitlines()
        # Members are in the order of their ids.
        return "\n".join([f"$ {line}", *(sorted(lines) if line == "member list" else lines)])

    def common(self, output: str) -> str:
        """The output without what differs between servers."""
        output = output.replace(str(self.folder), "FOLDER").replace(self.address, "SERVER")
        for pattern, replacement in DIFFERING:
            output = re.sub(pattern, replacement, output, flags=re.MULTILINE)
        # Of the addresses of members only that of the clients is known to the terminal.
        return re.sub(r"http://127\.0\.0\.1:(?!22499)\d+", "http://PEER", output)


def outputs_of(terminal: Terminal) -> list[str]:
    unknown = SINCE_3_5 if etcd_version() < (3, 5) else ()
    return [terminal.run(line) for line in COMMANDS.strip().splitlines() if not any(each in line for each in unknown)]


def test_etcdctl_prints_what_it_prints_of_etcd(tmp_path, free_port):
    folders = tmp_path / "of_etcd", tmp_path / "of_meteora"
    for each in folders:
        each.mkdir()
    with (
        running_etcd(folders[0], free_port) as address,
        served_cluster(folders[1], free_port, 1) as cluster,
    ):
        (served,) = cluster.nodes
        terminals = Terminal(address, folders[0]), Terminal(served.config.kv_address, folders[1])
        with ThreadPoolExecutor() as threads:
            expected, found = threads.map(outputs_of, terminals)
    assert [each for each in expected if "USAGE:" in each] == []
    assert [pair for pair in zip(found, expected, strict=True) if pair[0] != pair[1]] == []
