"""A directory and a real S3 server, as places of an archive."""

import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from meteora.archive.bucket import PART_BYTES
from meteora.archive.location import Location, location_of
from meteora.errors import ArchiveDamaged, ArchiveUnavailable, ConfigurationError
from tests.archive.seaweed import WEED, Seaweed
from tests.archive.site import Site, keys_of

LONG = random.Random(1).randbytes(2 * PART_BYTES + 1)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, free_port: Callable[[], int]) -> Iterator[Seaweed]:
    if WEED is None:
        pytest.skip("weed, the S3 server of SeaweedFS, is not on PATH")
    with Seaweed(tmp_path_factory.mktemp("s3") / "data", free_port) as server:
        yield server


@pytest.fixture
def bucket(server: Seaweed, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, short_pauses: None) -> str:
    for name, value in server.environment.items():
        monkeypatch.setenv(name, value)
    return f"s3://archives/{tmp_path.name}"


@pytest.fixture(params=["directory", "bucket"])
def location(request: pytest.FixtureRequest, tmp_path: Path) -> Location:
    return location_of(request.getfixturevalue("bucket") if request.param == "bucket" else str(tmp_path / "archive"))


@pytest.mark.parametrize("content", [b"", b"short", LONG], ids=len)
def test_file_is_read_as_written(location: Location, content: bytes) -> None:
    location.put("a/b", content)
    with location.open("a/b") as file:
        assert file.read() == content
    assert location.sizes() == {"a/b": len(content)}


@pytest.mark.parametrize("content", [b"short", LONG], ids=len)
def test_failed_write_leaves_no_file(location: Location, content: bytes) -> None:
    def fail() -> Iterator[bytes]:
        yield content
        raise KeyError

    with pytest.raises(KeyError):
        location.write("a/b", fail())
    assert location.sizes() == {}


def test_deleted_file_is_missing(location: Location) -> None:
    location.put("a/b")
    for _ in range(2):
        location.delete("a/b")
    with pytest.raises(ArchiveDamaged, match="a/b is missing"), location.open("a/b") as file:
        file.read()


def test_listing_has_more_than_one_page(location: Location) -> None:
    names = [f"line/changes/{number:04}" for number in range(1_100)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(location.put, [*names, "line/writer"]))
    assert sorted(location.sizes()) == [*names, "line/writer"]
    assert sorted(location.sizes("line/changes", names[20])) == names[21:]


@pytest.mark.parametrize("text", ["s3:/x", "S3:x", "s3//x", "s3;//x", "gs:/x", "file:/x", "memory://", "memory:///"])
def test_location_that_would_keep_nothing_is_refused(text: str) -> None:
    with pytest.raises(ConfigurationError):
        location_of(text)


def test_wrong_key_is_no_damage(bucket: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(ArchiveUnavailable, match=bucket), location_of(bucket).open("a") as file:
        file.read()


def test_bucket_is_archived_to_and_restored_from(site: Site, bucket: str) -> None:
    site.url = bucket
    with site.archiving():
        site.write_files(5)
    assert site.command("archive", bucket, "--verify").status == 0
    with site.restored() as client:
        assert keys_of(client) == keys_of(site.client)
