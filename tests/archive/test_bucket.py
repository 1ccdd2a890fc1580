"""The requests of a bucket, at a server that keeps nothing and refuses what a test chooses."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from meteora.archive import bucket
from meteora.archive.bucket import PART_BYTES, SHORT_BYTES, Bucket
from meteora.errors import ArchiveUnavailable, ConfigurationError


class Handler(BaseHTTPRequestHandler):
    def answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(f"{self.command} {self.path}")
        refusal = self.server.refuse(self)
        body = (refusal or "<Result><UploadId>7</UploadId></Result>").encode()
        self.send_response_only(400 if refusal else 200)
        self.send_header("ETag", "1")
        self.end_headers()
        self.wfile.write(body)

    do_PUT = do_POST = do_DELETE = answer  # noqa: N815


@pytest.fixture
def server(monkeypatch, short_pauses):
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.requests, server.refuse = [], lambda _: ""
        server.handle_error = lambda *_: None  # A client may give up.
        monkeypatch.setenv("AWS_ENDPOINT", f"http://127.0.0.1:{server.server_port}")
        for name, value in {"ALLOW_HTTP": "true", "ACCESS_KEY_ID": "key", "SECRET_ACCESS_KEY": "secret"}.items():
            monkeypatch.setenv(f"AWS_{name}", value)
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_delete_is_no_bulk_call(server):
    Bucket("s3://b").delete("file")
    assert server.requests == ["DELETE /b/file"]


def test_upload_is_aborted_if_a_part_fails(server):
    server.refuse = lambda request: "partNumber" in request.path and "no"
    with pytest.raises(ArchiveUnavailable):
        Bucket("s3://b").put("file", bytes(PART_BYTES))
    assert server.requests[-1] == "DELETE /b/file?uploadId=7"


def test_upload_is_aborted_if_its_source_fails(server):
    def parts():
        yield bytes(PART_BYTES)
        raise KeyError

    with pytest.raises(KeyError):
        Bucket("s3://b").write("file", parts())
    assert "DELETE /b/file?uploadId=7" in server.requests


def test_demand_for_a_checksum_names_the_cure(server, monkeypatch):
    server.refuse = lambda request: "x-amz-checksum-sha256" not in request.headers and "Content-MD5 is required"
    with pytest.raises(ArchiveUnavailable) as raised:
        Bucket("s3://b").put("file")
    monkeypatch.setenv(*str(raised.value).split()[-1].split("="))
    Bucket("s3://b").put("file")


def test_long_request_has_its_own_time(server, monkeypatch):
    monkeypatch.setattr(bucket, "LONG_TIMEOUT", "1ms")
    monkeypatch.setattr(bucket, "RETRIES", 0)
    location, is_over = Bucket("s3://b"), threading.Event()
    location.put("short")
    server.refuse = lambda _: not is_over.wait(20) and ""
    with pytest.raises(ArchiveUnavailable):
        location.put("long", bytes(SHORT_BYTES + 1))
    is_over.set()


def test_timeout_of_the_environment_counts(server, monkeypatch):
    monkeypatch.setattr(bucket, "LONG_TIMEOUT", "no duration")
    with pytest.raises(ConfigurationError):
        Bucket("s3://b")
    monkeypatch.setenv("AWS_TIMEOUT", "10m")
    Bucket("s3://b").put("long", bytes(SHORT_BYTES + 1))
