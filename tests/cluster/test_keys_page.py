"""The views of keys and locks, as a real Chromium shows them. The node has auth enabled."""

import json
import random
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from meteora.client import Client, Permission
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

    def texts(self, selector: str) -> Any:
        return self.browser.evaluate(f"[...document.querySelectorAll('{selector}')].map(each => each.textContent)")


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
    assert (page.texts("#refusal"), page.texts(".panel .row, .head")) == (["The login has ended."], [])
