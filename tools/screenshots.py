"""Takes the pictures of the status page that the documentation shows: what `make screenshots` calls.

Three nodes run on this machine for two minutes under a light load, and Chromium looks at the leader's page. Other
work of the machine shows in the plots.
"""

import argparse
import json
import threading
import time
from pathlib import Path

from meteora import Client, Node
from meteora.errors import MeteoraError
from tools.chromium import Chromium

ROOT = Path(__file__).resolve().parent.parent

LOAD_SECONDS = 112.0
"""Nearly as long as the plots of two minutes are."""

START_SECONDS = 60.0

PICTURES = {
    "status-light.png": ("light", 1120, "/"),
    "status-dark.png": ("dark", 1120, "/"),
    "status-phone.png": ("light", 375, "/"),
    "keys.png": ("light", 1120, "/keys#prefix=shop/&key=shop/settings"),
}
"""By the name: the colours, the width and the path of the page."""


def work(number: int, endpoints: list[str], stopped: threading.Event) -> None:
    """Puts and gets, a little more of them as time goes on, until it is stopped."""
    began_at = time.monotonic()
    with Client(endpoints) as client:
        while not stopped.wait(0.01 / (1 + (time.monotonic() - began_at) % 20 / 5)):
            client.put(f"key{number}", b"value")
            client.get(f"key{number}")


def leader(endpoints: list[str]) -> str:
    """The KV address of the leader, once there is one and all are voters."""
    deadline = time.monotonic() + START_SECONDS
    with Client(endpoints) as client:
        while time.monotonic() < deadline:
            try:
                status = client.status()
            except MeteoraError:
                continue  # It has waited by itself.
            voters = [member for member in status.members if member.is_voter]
            if len(voters) == len(endpoints) and status.leader_id:
                return endpoints[status.leader_id - 1]
            time.sleep(0.2)
    raise SystemExit(f"the nodes were no cluster within {START_SECONDS:g} s")


def fill(endpoints: list[str]) -> None:
    """Write the keys that the picture of the keys shows."""
    with Client(endpoints) as client:
        for folder, count in (("carts", 37), ("orders", 420), ("products", 64)):
            for number in range(count):
                client.put(f"shop/{folder}/{number}", "")
        client.put("shop/banner", "Sale")
        for workers in (4, 16):
            time.sleep(2)  # The times in the history differ.
            client.put("shop/settings", json.dumps({"currency": "EUR", "workers": workers}))


def take(browser: Chromium, address: str, folder: Path) -> None:
    """All pictures of one node's page."""
    for name, (scheme, width, path) in PICTURES.items():
        browser.resize(width, 400)
        browser.prefer(scheme)
        browser.open(f"http://{address}{path}")
        browser.wait_until("!!document.querySelector('#members tr + tr + tr, #detail h3 + .version time:not(:empty)')")
        browser.evaluate("document.querySelector('details + details')?.setAttribute('open', '')")
        browser.wait_until("!!document.querySelector('#members tr, .command')")
        browser.wait_until("!document.querySelector('[aria-busy=true]')")
        browser.resize(width, browser.evaluate("document.documentElement.scrollHeight"))
        picture = folder / name
        picture.write_bytes(browser.picture())
        print(f"{picture.name}: {picture.stat().st_size // 1024} KiB", flush=True)


def load_and_take(endpoints: list[str], seconds: float, folder: Path) -> None:
    """Pictures of the leader after `seconds` of load."""
    address, stopped = leader(endpoints), threading.Event()
    fill(endpoints)
    workers = [threading.Thread(target=work, args=(number, endpoints, stopped)) for number in range(3)]
    # Its start would show in the plots.
    with Chromium() as browser:
        for worker in workers:
            worker.start()
        try:
            time.sleep(seconds)
            take(browser, address, folder)
        finally:
            stopped.set()
            for worker in workers:
                worker.join()


def main() -> None:
    """Starts the nodes, loads them, takes the pictures, and stops all again."""
    parser = argparse.ArgumentParser(description="Takes the pictures of the status page in docs/images.")
    parser.add_argument("--folder", type=Path, default=ROOT / "docs" / "images", help="where the pictures go")
    parser.add_argument("--seconds", type=float, default=LOAD_SECONDS, help="of load before they are taken")
    options = parser.parse_args()
    options.folder.mkdir(parents=True, exist_ok=True)
    with Node() as first:
        peer = first.raft_address
        with Node(id=2, peer_raft_address=peer) as second, Node(id=3, peer_raft_address=peer) as third:
            load_and_take([node.endpoint for node in (first, second, third)], options.seconds, options.folder)


if __name__ == "__main__":
    main()
