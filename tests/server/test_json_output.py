"""With -o json, a command prints only objects of JSON, and these have exact keys and values."""

import json
import tarfile

import pytest

from meteora import Client, cli
from tests.archives import extract
from tests.house.source import ROOT
from tests.house.test_documentation import COMMANDS
from tests.server.served import PATIENCE_SECONDS, config_of, make_member_of_three, served_cluster

WITHOUT_DATA = """start,etcd,config check,put,txn,compact,lock,lease revoke,add-member,leave,transfer,downgrade,
auth enable,auth disable,user add,user delete,user passwd,user grant-role,user revoke-role,role add,role delete,
role grant-permission,role revoke-permission,completion"""
"""Commands that print OK, a log or a script."""

BINARY = {"key_base64": "c2hvcC//", "value_base64": "/gA="}


@pytest.fixture(scope="module")
def client(tmp_path_factory, free_port):
    with (
        served_cluster(tmp_path_factory.mktemp("node"), free_port, 1) as cluster,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("METEORA_ENDPOINTS", cluster.nodes[0].config.kv_address)
        with Client(cluster.nodes[0].config.kv_address, timeout_seconds=PATIENCE_SECONDS) as client:
            client.put("shop/name", "two\nlines")
            client.put(b"shop/\xff", b"\xfe\0")
            for words in (
                "user add ada --no-password",
                "role add clerk",
                "role grant-permission clerk read --prefix shop/",
                "user grant-role ada clerk",
            ):
                assert cli.run(words.split()) == 0
            yield client


@pytest.fixture
def objects(client, capfd, tmp_path, monkeypatch):
    """Runs a command line, in which {} stands for -o json."""
    monkeypatch.chdir(tmp_path)

    def objects(line, status=0):
        capfd.readouterr()
        assert cli.run(line.format("-o json").split()) == status
        return [json.loads(each) for each in capfd.readouterr().out.splitlines()]

    return objects


def test_each_command_that_prints_data_takes_the_option():
    commands = {name: each for name, each in COMMANDS.items() if not hasattr(each, "commands")}
    lacking = {name for name, each in commands.items() if not any("-o" in option.opts for option in each.params)}
    assert lacking == {f"meteora {name.strip()}" for name in WITHOUT_DATA.split(",")}


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("get shop/name {}", [{"key": "shop/name", "value": "two\nlines"}]),
        ("get --prefix shop/\udcff {}", [{"revision": 3, **BINARY}]),
        ("export --prefix shop/\udcff {}", [BINARY]),
        ("delete --prefix none/ {}", [{"deleted": 0}]),
        ("user list {}", [{"user": "ada"}]),
        ("user get ada {}", [{"role": "clerk"}]),
        ("role get clerk {}", [{"access": "read", "key": "shop/", "range_end": "shop0"}]),
        ("undo 2 --dry-run {}", [{"action": "delete", "key": "shop/name", "value_bytes": 0}, {"to_revision": 1}]),
    ],
    ids=lambda each: each.split()[0] if isinstance(each, str) else "",
)
def test_objects_are_exact(objects, line, expected):
    assert objects(line) == expected


def test_du_takes_either_option(objects):
    assert objects("du shop/ {}") == objects("du shop/ --json")


def test_listed_id_revokes_its_lease(objects, client):
    client.put("brief", "", ttl_seconds=600)
    (lease,) = [each for each in objects("lease list {}") if each["keys"] == [{"key": "brief"}]]
    assert cli.run(["lease", "revoke", lease["id"]]) == 0
    assert client.get("brief") is None


def test_elect_prints_the_leaders_value(objects, client):
    with client.lock("boss", value="ada"):
        assert objects("elect {} boss") == [{"value": "ada"}]


@pytest.mark.parametrize("line", ["history shop/name {}", "get --prefix shop/name {}"])
def test_values_are_not_also_escaped_for_people(objects, monkeypatch, line):
    """For a binary value, that takes twenty times as long as its JSON."""
    monkeypatch.delattr("meteora.escapes._escape")
    assert objects(line)[0]["value"] == "two\nlines"


@pytest.mark.parametrize("form", ["text", "json"])
def test_ls_writes_all_keys_at_once(client, monkeypatch, form):
    writes = []
    monkeypatch.setattr("meteora.cli.output.write_output", writes.append)
    assert cli.run(["ls", "shop/", "-o", form]) == 0
    assert [each.count(b"\n") for each in writes] == [2]


def test_elect_does_not_campaign_with_the_option_as_its_command(objects):
    assert objects("elect vacant {}", status=2) == []


def test_restore_reports_the_backup_that_was_verified(objects):
    objects("backup saved {}")
    (verified,) = objects("backup --verify saved {}")
    restored, jump = objects("restore saved -d data {}")
    assert restored == verified
    assert jump["first_revision"] > 10**8
    assert objects("etcd-snapshot -d data {}")[0]["last_index"] >= verified["index"]


def test_commands_for_a_stopped_node_print_objects(objects, tmp_path, free_port):
    config = config_of(tmp_path, free_port, 1)
    make_member_of_three(config, {2: "127.0.0.1:9", 3: "127.0.0.1:10"}, b"key", b"value")
    config.data_directory.rename("data")
    position, _ = objects("recover --force-new-cluster --yes -d data {}")
    assert position.keys() == {"id", "last_term", "last_index"}
    assert objects("verify -d data {}")[-1]["damages"] == 0


def test_archive_lists_its_timeline_and_its_span(objects, tmp_path):
    with tarfile.open(ROOT / "tests/data/archive-format-1.tar.xz") as stored:
        extract(stored, tmp_path)
    (folder,) = tmp_path.rglob("v1-*")
    timeline, span, *_ = objects(f"archive {folder.parent} --verify {{}}")
    assert timeline["timeline"] == span["timeline"] == folder.name
    assert span["first"]["revision"] <= span["last"]["revision"]
