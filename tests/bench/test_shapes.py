"""The part `shapes`: its requests, its table, and one small load on a real node."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from bench import meteora_system, report, shapes
from bench.__main__ import parser
from bench.calls import LoadFailed
from bench.plan import QUICK
from bench.request_shapes import MIX, ORDINARY, PLAIN, call, chosen, draw, for_etcd, plain_form
from bench.results import CPU, OF_BASELINE, OF_PLAIN, Results, from_json, to_json
from bench.systems import running

KEYS = 100


def metadata(name: str, token: bytes = b"") -> dict[bytes, bytes]:
    return dict(call(draw(name, 1, KEYS)[0], 0, token).metadata)


def row(title: str, ours: Sequence[float], etcd: float, **relative: Sequence[float]) -> list[str]:
    """Return the cells of a load's row, given its values in each round."""
    results, measures = Results({}, {}, {}), {"of_plain": OF_PLAIN, "of_baseline": OF_BASELINE}
    samples = [{(title, CPU): each} for each in ours]
    for name, values in relative.items():
        for sample, value in zip(samples, values, strict=True):
            sample[title, measures[name]] = value
    results.add(shapes.PART, {"meteora": samples, "etcd": [{(title, CPU): etcd}] * len(ours)})
    (line,) = [line for line in report.markdown(from_json(to_json(results))).splitlines() if f"| {title} " in line]
    return [cell.strip() for cell in line.strip("|").split("|")][1:]


def test_draws_are_the_same_each_time() -> None:
    assert draw(MIX, 50, KEYS) == draw(MIX, 50, KEYS)


def test_mix_draws_from_all_ordinary_shapes() -> None:
    assert {each.shape for each in draw(MIX, 500, KEYS)} == set(ORDINARY.values())


def test_no_two_requests_share_their_own_key() -> None:
    assert len({each.own_key for name in ("delete", MIX) for each in draw(name, 100, KEYS)}) == 200


def test_no_two_requests_share_a_request_id() -> None:
    assert len({each.request_id[:2] for each in draw("txn-request-id", 100, KEYS)}) == 100


def test_deadlines_vary_just_below_one_and_five_seconds() -> None:
    timeouts = {dict(call(each, 0, b"").metadata)[b"grpc-timeout"] for each in draw("put", 200, KEYS)}
    assert len(timeouts) > 190
    assert {round(int(each.removesuffix(b"u")), -5) for each in timeouts} == {1_000_000, 5_000_000}


@pytest.mark.parametrize("name", PLAIN)
def test_plain_form_has_no_metadata_on_either_system(name: str) -> None:
    (drawn,) = draw(name, 1, KEYS)
    assert call(drawn, 0, b"").metadata == call(for_etcd(drawn), 0, b"").metadata == ()


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("put", {b"token"}),
        ("own-put", {b"authorization"}),
        ("txn-hasleader", {b"token", b"hasleader"}),
        ("txn-request-id", {b"token", b"meteora-request-id"}),
    ],
)
def test_call_has_the_metadata_of_its_shape(name: str, expected: set[bytes]) -> None:
    assert metadata(name, b"secret").keys() == {b"grpc-timeout", *expected}


def test_etcd_gets_only_requests_of_its_own_api() -> None:
    assert all(call(for_etcd(each), 0, b"").path.startswith("/etcdserverpb.") for each in draw(MIX, 500, KEYS))


def test_chosen_shapes_bring_their_plain_forms() -> None:
    assert chosen(["txn-value", "delete"]) == ["plain-txn", "plain-delete", "delete", "txn-value"]


@pytest.mark.parametrize(
    ("option", "complaint"), [("--shapes", "no shape nonsense: choose from"), ("--baseline", "has no package meteora")]
)
def test_wrong_option_is_rejected(option: str, complaint: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        parser().parse_args([option, "nonsense"])
    assert complaint in capsys.readouterr().err


def test_delete_that_finds_no_key_fails_the_load() -> None:
    with pytest.raises(LoadFailed, match="unexpected reply"):
        shapes.check(draw("delete", 1, KEYS), [b""])


def test_row_compares_medians_with_peers_and_plain_form() -> None:
    cells = row("put, token", [90, 30, 24], 60, of_plain=[3, 1.5, 1], of_baseline=[0.25] * 3)
    assert cells == ["30 (24 to 90)", "60", "0.50", "0.25", "1.50", "met"]


@pytest.mark.parametrize(
    ("name", "plain", "etcd", "verdict"),
    [("put", 1.5, 100, "met"), ("put", 1.51, 100, "**missed**"), ("put", 1, 99, "**missed**"), ("put-large", 9, 1, "")],
)
def test_small_request_must_meet_both_targets(name: str, plain: float, etcd: float, verdict: str) -> None:
    assert row(name, [70], etcd, of_plain=[plain])[-1] == verdict


def test_plain_form_has_no_deadline() -> None:
    assert {call(plain_form(each), 0, b"").metadata for each in draw(MIX, 200, KEYS)} == {()}


def test_node_answers_the_mix_with_a_token_as_intended(
    tmp_path: Path, free_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(meteora_system, "free_port", free_port)
    with running("meteora", 1, tmp_path) as cluster:
        shapes.fill(cluster.addresses[0], KEYS)
        token = shapes.enable_auth(cluster.addresses[0])
        assert shapes.measure([shapes.Load(cluster, draw(MIX, 240, KEYS), token)], replace(QUICK, calls=200))[0] > 0
