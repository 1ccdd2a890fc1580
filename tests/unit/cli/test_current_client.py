from contextlib import closing
from pathlib import Path

import pytest

from meteora.cli.current_client import CurrentClient
from meteora.client import TlsConfig
from tests.certificates import Authority


@pytest.mark.parametrize(("renewed_files", "is_kept"), [(0, True), (1, True), (2, False)])
def test_client_stays_until_a_renewal_is_complete(tmp_path: Path, renewed_files: int, is_kept: bool) -> None:
    authority = Authority(tmp_path)
    old, new = authority.issue("old"), authority.issue("new")
    tls = TlsConfig(ca_file=authority.ca, cert_file=old.cert, key_file=old.key)
    with closing(CurrentClient(endpoints="127.0.0.1:1", tls=tls)) as current:
        first = current.get()
        for number in range(renewed_files):
            new[number].replace(old[number])
        assert (current.get() is first) == is_kept
