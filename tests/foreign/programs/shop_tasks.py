"""The pages of shop.py as tasks of Celery, with a site that sends them. The broker and the results are files."""

import json
import os
import threading
from pathlib import Path

from celery import Celery
from shop import PAGES

for folder in ("outbox", "broker", "results"):
    Path(folder).mkdir(exist_ok=True)

app = Celery(broker="filesystem://", backend=Path("results").absolute().as_uri())
app.conf.broker_transport_options = {"data_folder_in": "broker", "data_folder_out": "outbox", "polling_interval": 0.02}
app.conf.worker_enable_remote_control = False
app.conf.worker_prefetch_multiplier = 100
sending = threading.Lock()


@app.task
def page(path: str) -> list:
    return [os.getpid(), PAGES[path]()]


def application(request, start_response) -> list[bytes]:
    with sending:
        task = page.delay(request["PATH_INFO"])
        # Without an outbox, the worker can read half a message.
        for message in Path("outbox").iterdir():
            message.rename(Path("broker", message.name))
    result = task.get(interval=0.02)
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps(result).encode()]
