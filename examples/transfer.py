"""Move money between accounts, in any number of processes at a time."""

from collections.abc import MutableMapping

from meteora.client import Client


def transfer(state: MutableMapping[str, int], source: str, target: str, amount: int) -> int:
    if state[source] < amount:
        raise ValueError(f"{source} has too little")  # reaches the caller; nothing changes
    state[source] -= amount
    state[target] = state.get(target, 0) + amount
    return state[source]


with Client("127.0.0.1:5000") as client, client.shared("accounts/") as accounts:
    accounts.run(lambda state: state.setdefault("ann", 100))
    left = accounts.run(transfer, "ann", "bob", 5)
    print(f"Ann has {left}, and all have {sum(accounts.values())}.")
