import errno
import os
from pathlib import Path

import pytest

from meteora.errors import DiskFailure, DiskFull
from meteora.storage.disk_errors import classified, disk_errors, is_full

PATH = Path("data")


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_no_space_and_no_quota_are_a_full_disk(number: int) -> None:
    with pytest.raises(DiskFull, match=f"{os.strerror(number)}.*free up disk space"), disk_errors(PATH):
        raise OSError(number, os.strerror(number))


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_full_disk_is_known_by_the_words_of_rocksdb(number: int) -> None:
    error = Exception(f"IO error: While appending to file: data/000004.log: {os.strerror(number)}")
    assert isinstance(classified(error, PATH), DiskFull)


def test_other_errors_are_failures() -> None:
    assert isinstance(classified(OSError(errno.EIO, os.strerror(errno.EIO)), PATH), DiskFailure)
    assert not is_full(Exception(f"IO error: {os.strerror(errno.EIO)}"))


def test_path_with_the_words_of_a_full_disk_is_no_full_disk() -> None:
    assert not is_full(OSError(errno.EIO, os.strerror(errno.EIO), os.strerror(errno.ENOSPC)))
