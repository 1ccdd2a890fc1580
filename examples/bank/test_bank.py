"""The tests of the bank: run `pytest` in this folder."""

import pytest
from bank import Bank, Refused, transfer

from meteora import Client
from meteora.embedded.cluster import Cluster


def test_no_account_is_overdrawn() -> None:
    with pytest.raises(Refused):
        transfer({"ann": 4, "bob": 0}, "ann", "bob", 5)


def test_transfer_moves_money(meteora_client: Client) -> None:
    with Bank(meteora_client) as bank:
        bank.answer("POST", "/open/ann")
        bank.answer("POST", "/open/bob")
        assert bank.answer("POST", "/transfer/ann/bob/5") == ("200 OK", 95)
        assert bank.answer("GET", "/") == ("200 OK", {"ann": 95, "bob": 105})


def test_bank_outlives_its_leader(meteora_cluster: Cluster) -> None:
    with Bank(meteora_cluster.client()) as bank:
        bank.answer("POST", "/open/ann")
        meteora_cluster.leader().kill()
        meteora_cluster.leader()
        assert bank.answer("POST", "/open/bob") == ("200 OK", 100)
        assert bank.answer("GET", "/") == ("200 OK", {"ann": 100, "bob": 100})
