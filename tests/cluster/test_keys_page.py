"""The views of keys and locks, as a real Chromium shows them. The node has auth enabled."""

import json
import os
import random
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from meteora.client import Client, Permission, Put
from meteora.client.users import end_of_prefix
from meteora.pb import kv_pb2
from tests.server.served import ServedNode, served_cluster
from tools import chromium

pytestmark = [
    pytest.mark.xdist_group("keys page"),
    pytest.mark.skipif(chromium.path() is None, reason="chromium is not installed (Debian: apt-get install chromium)"),
]

HTML = '<img src=x onerror="window.harm=1"><script>window.harm=1<\\/script>'
IDLE = "!document.querySelector('[aria-busy=true]')"


def tree() -> list[bytes]:
    """Return keys in folders of all sizes, at all distances from one another, with plain keys between them."""
    chance = random.Random(1)
    names = [bytes(chance.choices(b"\x00.0ab\xff", k=chance.choice([1, 2, 3, 40]))) for _ in range(60)]
    names += [b"x" * 40 + b"%d" % each for each in range(3)]
    folders = [b"%b/%d" % (name, each) for name in names for each in range(chance.choice([0, 1, 3, 100, 130]))]
    return sorted({*names, *folders})


class Page:
    """The page of one node in a browser."""

    def __init__(self, browser: chromium.Chromium, address: str) -> None:
        self.browser = browser
        browser.open(f"http://{address}/keys")
        browser.wait_until("!document.querySelector('#login').hidden")

    def log_in(self, user: str, password: str = "secret") -> None:
        self.click("#log-out")
        self.submit("#login", f"form.user.value = '{user}'; form.password.value = '{password}'")
        self.browser.wait_until(f"(login.user || document.querySelector('#refusal').textContent) && {IDLE}")

    def submit(self, form: str, filling: str) -> None:
        self.browser.evaluate(f"{{ const form = document.querySelector('{form}'); {filling}; form.requestSubmit() }}")
        self.browser.wait_until(IDLE)

    def go(self, place: str) -> None:
        self.browser.evaluate(f"history.pushState(null, '', {json.dumps(place)})")
        self.click("#reload")

    def click(self, selector: str) -> None:
        self.browser.evaluate(f"document.querySelector('{selector}').click()")
        self.browser.wait_until(IDLE)

    def unfold(self, title: str, version: int = 0) -> None:
        """Open a part of the chosen key's latest version, or of an earlier one."""
        summaries = f"[...document.querySelectorAll('.version')[{version}].querySelectorAll('summary')]"
        part = f"{summaries}.find(each => each.textContent.startsWith('{title}')).parentElement"
        self.browser.evaluate(f"{part}.open = true")
        self.browser.wait_until(f"{part}.childElementCount > 1 && {IDLE}")

    def texts(self, selector: str) -> Any:
        return self.browser.evaluate(f"[...document.querySelectorAll('{selector}')].map(each => each.textContent)")


def run_in_bash(command: str) -> None:
    """Run a command of the page as a user would, and agree to its changes."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = os.environ | {"PATH": path, "METEORA_PASSWORD": "secret"}
    subprocess.run(
        ["bash", "-c", f"{command} --timeout 30"], input=b"y\n", env=environment, check=True, capture_output=True
    )


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, free_port: Callable[[], int]) -> Iterator[ServedNode]:
    with served_cluster(tmp_path_factory.mktemp("keys"), free_port, 1) as cluster:
        puts = [kv_pb2.Operation(put=kv_pb2.PutReq(key=b"tree/" + key)) for key in tree()]
        for start in range(0, len(puts), 1000):
            cluster.leader.kv.Batch(kv_pb2.BatchReq(operations=puts[start : start + 1000]))
        yield cluster.leader


@pytest.fixture(scope="module")
def root(node: ServedNode) -> Iterator[Client]:
    with Client(node.config.kv_address, username="root", password="secret", timeout_seconds=30) as client:
        client.add_role("shop")
        client.grant_permission("shop", Permission("read", b"shop/", end_of_prefix(b"shop/")))
        client.grant_permission("shop", Permission("readwrite", b"shop/a", b"shop/c"))
        client.grant_permission("shop", Permission("read", b"staff/alice"))
        client.grant_permission("shop", Permission("write", b"staff/bob"))
        for user, role in (("root", "root"), ("alice", "shop")):
            client.add_user(user, "secret")
            client.grant_role(user, role)
        client.enable_users()
        yield client


@pytest.fixture(scope="module")
def one_page(node: ServedNode, root: Client) -> Iterator[Page]:
    with chromium.Chromium() as browser:
        yield Page(browser, node.config.kv_address)


@pytest.fixture
def page(one_page: Page) -> Iterator[Page]:
    """With root's login."""
    if one_page.browser.evaluate("login.user") != "root":
        one_page.log_in("root")
    one_page.browser.events.clear()
    yield one_page
    assert [each for each in one_page.browser.events if each["method"] == "Runtime.exceptionThrown"] == []


def test_the_list_has_each_folder_and_key_once(page: Page) -> None:
    page.go("#prefix=tree/")
    while page.texts("#list button"):
        page.click("#list button")
    wanted = Counter(b"".join(key.partition(b"/")[:2]) for key in tree())
    names = [name.decode("latin-1").replace("\x00", r"\x00").replace("\xff", r"\xff") for name in wanted]
    assert page.texts("#list .row code") == [name if len(name) <= 120 else f"{name[:120]}…" for name in names]
    counts = [int(each.split()[0]) for each in page.texts("#list .folder small")]
    assert counts == [count for name, count in wanted.items() if name.endswith(b"/")]
    assert page.texts("#list .head small") == [f"{len(tree()):,} keys"]


def test_the_history_goes_back_through_deletions(page: Page, root: Client) -> None:
    root.put("story", "first")
    root.delete("story")
    for number in range(12):
        root.put("story", str(number))
    root.delete("story")
    page.go("#key=story")
    page.click("#detail .panel > button")
    assert page.texts("#detail .hint") == ["This key does not exist."]
    assert page.texts("#detail .facts b") == ["deleted", *["changed"] * 11, "created", "deleted", "created"]
    assert page.texts("#detail pre") == [*map(str, reversed(range(12))), "first"]


def test_the_history_ends_at_the_compacted_revision(page: Page, root: Client) -> None:
    revisions = [root.put("short", value) for value in ("gone", "kept", "now")]
    root.compact(revisions[1])
    page.go("#key=short")
    assert (page.texts("#detail pre"), page.texts("#detail .error")) == (["now", "kept"], [])


def test_html_stays_text(page: Page, root: Client) -> None:
    root.put("html/<img src=x>", HTML)
    page.go("#prefix=html/&key=html/%3cimg%20src%3dx%3e")
    assert (page.texts("#list .row code"), page.texts("#detail pre")) == (["<img src=x>"], [HTML])
    assert page.texts("main img, main script") == []


def test_a_binary_key_can_be_typed_as_it_is_shown(page: Page, root: Client) -> None:
    root.put(b"raw/\xff\\&" + "é\u202e".encode(), b"\x00\xffA")
    shown = r"\xff\\&é\xe2\x80\xae"
    page.submit("#search", f"form.prefix.value = {json.dumps(f'raw/{shown}')}")
    assert page.texts("#list .row code") == [shown]
    page.go(page.browser.evaluate("document.querySelector('#list .row').hash"))
    assert page.texts("#detail pre")[0].split() == ["000000", "00", "ff", "41", "..A"]


def test_a_long_value_is_shown_on_request_and_fits(page: Page, root: Client) -> None:
    root.put("long" * 100, "x" * 100_000)
    page.browser.resize(375, 700)
    page.go(f"#key={'long' * 100}")
    assert len(page.texts("#detail pre")[0]) < 100_000
    page.click("#detail .value button")
    assert page.texts("#detail pre") == ["x" * 100_000]
    assert page.browser.evaluate("document.documentElement.scrollWidth") == 375


def test_json_is_formatted_without_another_change(page: Page, root: Client) -> None:
    stored = r'{"z":12345678901234567890.10,"1":[1E400,{},[]],"z":"a, \"b\": [\u00e9\\"}'
    root.put("json", stored)
    page.go("#key=json")
    assert page.texts("#detail pre")[0].split("\n") == [
        "{",
        '  "z": 12345678901234567890.10,',
        '  "1": [',
        *("    1E400,", "    {},", "    []"),
        "  ],",
        r'  "z": "a, \"b\": [\u00e9\\"',
        "}",
    ]
    page.click("#detail .value button:not([hidden])")
    assert page.texts("#detail pre") == [stored]


@pytest.mark.parametrize("stored", ['{"a": 1,}', "[" * 500 + "]" * 500, "1.0"], ids=["broken", "deep", "number"])
def test_other_text_stays_as_it_is(page: Page, root: Client, stored: str) -> None:
    root.put("no-json", stored)
    page.go("#key=no-json")
    assert page.texts("#detail pre")[0] == stored


def test_differences_lead_from_one_list_to_the_other(page: Page) -> None:
    chance = random.Random(1)
    pairs = [[chance.choices("abc", k=chance.randrange(8)) for _ in range(2)] for _ in range(500)]
    results = page.browser.evaluate(f"{json.dumps(pairs)}.map(pair => differences(...pair))")
    for pair, parts in zip(pairs, results, strict=True):
        sides = [[line for part in parts for line in part["same"] + part[side]] for side in ("removed", "added")]
        assert sides == pair


@pytest.mark.parametrize(("every", "changed"), [(999, 202), (9, None)])
def test_long_lists_differ_only_where_they_do(page: Page, every: int, changed: int | None) -> None:
    lists = f"[0, 1].map(sign => Array.from({{length: 100000}}, (_, at) => at % {every} || !sign ? at : null))"
    lines = f"differences(...{lists})?.flatMap(part => [...part.removed, ...part.added]).length"
    assert page.browser.evaluate(lines) == changed


@pytest.mark.parametrize(
    ("before", "after", "marked"),
    [
        ('{"a":9007199254740992,"b":0,"c":"x"}', '{"a":9007199254740993,"b":0,"c":"y"}', ["2", "3", "x", "y"]),
        ('{"a":1}', '{"a": 1}', ["", " "]),
        ("x" * 100_000 + "\U0001f600", "x" * 100_000 + "\U0001f601", ["\U0001f600", "\U0001f601"]),
        (bytes(999) + b"\x01", bytes(999) + b"\x02", ["1", "2"]),
    ],
    ids=["json", "spaces", "long", "binary"],
)
def test_the_last_change_is_marked(page: Page, root: Client, before: Any, after: Any, marked: list[str]) -> None:
    root.put("changing", before)
    root.put("changing", after)
    page.go("#key=changing")
    page.unfold("Changes")
    assert page.texts(".difference mark") == marked


def test_deleted_keys_are_listed_until_they_return(page: Page, root: Client) -> None:
    for key in ("bin/a", "bin/deep/b", "bin/back", "bin/a", "bio"):
        root.put(key, f"last of {key}")
        root.delete(key)
    root.put("bin/back", "")
    page.go("#prefix=bin/&deleted")
    assert page.texts("#list .row code") == ["a", "deep/b"]
    page.go(page.browser.evaluate("document.querySelector('#list .row').hash"))
    assert (page.texts("#list .row code"), page.texts("#detail pre")[0]) == (["a", "deep/b"], "last of bin/a")


def test_a_long_search_for_deleted_keys_waits_for_the_viewer(page: Page, root: Client) -> None:
    root.put("busy/gone", "")
    root.delete("busy/gone")
    for _ in range(8):
        root.put("busy/large", bytes(1 << 20))
    page.go("#prefix=busy/&deleted")
    assert (page.texts("#list .row"), page.texts("#list button")) == ([], ["Search further back"])
    page.click("#list button")
    assert page.texts("#list .row code") == ["gone"]


def test_a_user_sees_only_deleted_keys_that_it_may_read(page: Page, root: Client) -> None:
    for key in ("shop/old", "staff/alice", "staff/bob", "shop/new"):
        root.put(key, "")
        root.delete(key)
    page.log_in("alice")
    page.go("#deleted")
    assert page.texts("#list .row code")[:3] == ["shop/new", "staff/alice", "shop/old"]


def test_the_undo_command_brings_a_deleted_key_back(page: Page, root: Client) -> None:
    root.put("lost", "found")
    root.delete("lost")
    page.go("#key=lost")
    page.unfold("Undo")
    (command,) = page.texts(".command")
    assert root.get("lost") is None
    run_in_bash(command)
    assert root.get("lost") == b"found"


@pytest.mark.parametrize(
    "key",
    [b'-it $HOME; `id` "*" !!', b"\\'; echo it's", b"line\n'\xff\\ \xc3\xa9$(id)"],
    ids=["ascii", "quotes", "bytes"],
)
def test_the_undo_of_an_earlier_change_quotes_its_key(page: Page, root: Client, key: bytes) -> None:
    for value in ("right", "wrong", "worse"):
        root.put(key, value)
    page.go(f"#key={''.join(f'%{byte:02x}' for byte in key)}")
    page.unfold("Undo", version=1)
    (command,) = page.texts(".command")
    # Not every shell takes this for a quote within a word.
    assert "\\'" not in command
    run_in_bash(command)
    assert root.get(key) == b"right"


def test_an_undo_names_the_other_keys_of_its_revision(page: Page, root: Client) -> None:
    root.transaction(*(Put(f"together/{name}", "") for name in "abc"))
    page.go("#key=together/a")
    page.unfold("Undo")
    assert page.texts("details .hint")[0] == "To undo this revision, also for 2 other keys:"
    run_in_bash(page.texts(".command")[1])
    assert root.keys("together/") == ["together/b", "together/c"]


def test_no_undo_is_offered_beyond_the_history_or_for_a_lease(page: Page, root: Client) -> None:
    root.put("brief", "", ttl_seconds=60)
    page.go("#key=brief")
    page.unfold("Undo")
    assert page.texts("details > :not(summary)") == ["This key has a lease, or had one, so an undo skips it."]
    root.compact(root.put("ancient", ""))
    page.go("#key=ancient")
    page.unfold("Undo")
    assert ("is compacted" in page.texts("details .error")[0], page.texts(".command")) == (True, [])


@pytest.mark.parametrize("place", ["#locks", "#prefix=locks/printer/"])
def test_a_lock_shows_its_holder_and_waiters_in_order(page: Page, root: Client, place: str) -> None:
    with root.lock("locks/printer", value="first", ttl_seconds=60), root.lease(ttl_seconds=60) as lease:
        root.put(f"locks/printer/{lease.lease_id:x}", "second", lease=lease)
        root.put("no lock/1", "", lease=lease)
        page.go(place)
    assert page.texts(".lock .head > *") == ["locks/printer", "held, 1 waiting"]
    assert page.texts(".claim b, .claim code") == ["holder", "first", "waiter 1", "second"]


def test_a_user_sees_only_what_it_may_read(page: Page, root: Client) -> None:
    for key in ("shop/a", "shop/b", "shop/z", "staff/alice", "staff/bob"):
        root.put(key, "value")
    page.log_in("alice")
    with root.lock("shop/till", ttl_seconds=60), root.lock("staff/door", ttl_seconds=60):
        page.go("#locks")
        assert page.texts(".lock .name") == ["shop/till"]
    page.go("#key=staff/bob")
    assert page.texts("#list .row > *") == ["shop/", "3 keys", "staff/", "1 key"]
    assert (page.texts("#detail pre"), page.texts("#detail .error")) == ([], ["Permission denied."])


def test_a_wrong_password_is_named(page: Page) -> None:
    page.log_in("root", "wrong")
    assert "invalid user ID or password" in page.texts("#refusal")[0]


def test_an_ended_login_leaves_no_key_on_the_page(page: Page, root: Client) -> None:
    page.log_in("alice")
    page.go("#prefix=shop/")
    root.change_password("alice", "secret")
    page.click("#reload")
    assert (page.texts("#refusal"), page.texts(".panel .row, .head")) == (["Your session has expired."], [])
