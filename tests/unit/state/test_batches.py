from meteora.state.batches import CACHED_BATCHES, Batches
from meteora.state.command import Command, CommandKind, encode_batch

COMMANDS = [
    Command(CommandKind.PUT, 1, 2, 1, True, b"key", b"value", True),
    Command(CommandKind.DELETE, 0, 0, 0, False, b""),
]


def test_own_batch_is_not_decoded():
    batches = Batches()
    assert batches.decode(batches.encode(COMMANDS)) is COMMANDS


def test_batch_of_another_node_is_decoded():
    assert Batches().decode(encode_batch(COMMANDS)) == COMMANDS


def test_forgotten_batch_is_decoded():
    batches = Batches()
    encoded = [batches.encode(list(COMMANDS)) for _ in range(2 * CACHED_BATCHES)]
    assert [batches.decode(data) for data in encoded] == [COMMANDS] * len(encoded)
