"""The server's CPU for a request of each ordinary shape and of their mix: one node, with and without a token.

CPU is the user and system time of the whole process. Each call has its own deadline, encoded as by Go's gRPC, so nearly
each one changes the HPACK table. An error or an unexpected reply fails the run. For a call of Meteora's own API, etcd
gets its equivalent.

A second node serves the plain form of each shape, in turns with the first; equal loads differ by up to 10 %. With
`--baseline FOLDER`, a third node runs the release that `pip install --no-deps --target FOLDER` has put there.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from ssl import SSLContext
from typing import Any, Final, NamedTuple

from bench import request_shapes
from bench.calls import Call, Caller, LoadFailed, call_all, numbered_key
from bench.meteora_system import MeteoraCluster
from bench.plan import LONE, PEAK, Bench, Plan
from bench.request_shapes import PLAIN, PREPARED_VALUE, PUT, RANGE, Draw
from bench.results import CPU, OF_BASELINE, OF_PLAIN, Measure, Sample
from bench.systems import SYSTEMS, Cluster, started
from bench.turns import take_turns
from meteora.pb.etcd import auth_pb2
from meteora.pb.etcd import rpc_pb2 as etcd

PART: Final = "shapes"

MOST_OF_PLAIN: Final = 1.5
MOST_OF_ETCD: Final = 0.7
"""The targets for small requests."""

WARM_UP_SHARE: Final = 0.2
CALLS_IN_TURN: Final = 1_024
LEASE_SECONDS: Final = 3_600
USER: Final = "bench"
PASSWORD: Final = "only for the benchmark"


class Load(NamedTuple):
    """Requests for one node. Those beyond the plan's number of calls are the warm-up."""

    cluster: Cluster
    draws: Sequence[Draw]
    token: bytes


def run(bench: Bench) -> None:
    """Measure Meteora and etcd."""
    bench.say(f"{PART}: {bench.plan.calls:,} calls of each")
    turns = {system: partial(_turn, bench, make, is_etcd=system == "etcd") for system, make in SYSTEMS.items()}
    bench.record(PART, take_turns(turns, bench.plan.long_rounds, bench.say))


def load_name(shape: str, *, has_token: bool) -> str:
    """Return the name of a load in the results."""
    return f"{shape}, token" if has_token else shape


def _turn(bench: Bench, make: Callable[[int, Path], Cluster], *, is_etcd: bool) -> Sample:
    sample: dict[tuple[str, Measure], float] = {}
    plan, names = bench.plan, request_shapes.chosen(bench.plan.shapes)
    for has_token, loads in ((False, names), (True, [name for name in names if name not in PLAIN])):
        # Beside Meteora, a second node serves the plain forms, and a third one of the baseline the same requests.
        makers = {CPU: make} if is_etcd else {CPU: make, OF_PLAIN: make}
        if plan.baseline is not None and not is_etcd and not has_token:
            makers[OF_BASELINE] = partial(MeteoraCluster, package_folder=plan.baseline)
        with ExitStack() as running:
            clusters = {what: running.enter_context(started(each, 1, bench.folder)) for what, each in makers.items()}
            for cluster in clusters.values():
                fill(cluster.addresses[0], plan.keys)
            token = enable_auth(clusters[CPU].addresses[0]) if has_token else b""
            for name in loads:
                load, draws = load_name(name, has_token=has_token), _draws(name, plan, is_etcd=is_etcd)
                try:
                    costs = measure([_load(what, cluster, draws, token) for what, cluster in clusters.items()], plan)
                except LoadFailed as error:
                    raise LoadFailed(f"{load}: {error}") from error
                for what, cost in zip(clusters, costs, strict=True):
                    sample[load, what] = cost if what is CPU else costs[0] / cost
    return sample


def _load(what: Measure, cluster: Cluster, draws: Sequence[Draw], token: bytes) -> Load:
    if what is OF_PLAIN:
        return Load(cluster, [request_shapes.plain_form(each) for each in draws], b"")
    return Load(cluster, draws, token)


def _draws(name: str, plan: Plan, *, is_etcd: bool) -> list[Draw]:
    draws = request_shapes.draw(name, int(plan.calls * (1 + WARM_UP_SHARE)), plan.keys)
    return [request_shapes.for_etcd(each) for each in draws] if is_etcd else draws


def fill(address: str, keys: int) -> None:
    """Write the shared keys, and grant the leases."""
    call_all(address, PEAK, [_prepared(numbered_key(number), b"") for number in range(keys)])
    grants = [etcd.LeaseGrantRequest(ID=each, TTL=LEASE_SECONDS) for each in request_shapes.lease_ids(keys)]
    call_all(address, PEAK, [_call("/etcdserverpb.Lease/LeaseGrant", grant) for grant in grants])


def enable_auth(address: str, tls: SSLContext | None = None, *, token_of: str = USER) -> bytes:
    """Enable auth, and return a token. `USER` is not root, and may use the keys of the loads."""
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"0", range_end=b"p")
    steps = [
        ("UserAdd", etcd.AuthUserAddRequest(name="root", password=PASSWORD)),
        ("UserGrantRole", etcd.AuthUserGrantRoleRequest(user="root", role="root")),
        ("RoleAdd", etcd.AuthRoleAddRequest(name=USER)),
        ("RoleGrantPermission", etcd.AuthRoleGrantPermissionRequest(name=USER, perm=permission)),
        ("UserAdd", etcd.AuthUserAddRequest(name=USER, password=PASSWORD)),
        ("UserGrantRole", etcd.AuthUserGrantRoleRequest(user=USER, role=USER)),
        ("AuthEnable", etcd.AuthEnableRequest()),
        ("Authenticate", etcd.AuthenticateRequest(name=token_of, password=PASSWORD)),
    ]
    calls = [_call(f"/etcdserverpb.Auth/{method}", request) for method, request in steps]
    replies = call_all(address, LONE, calls, tls)
    return etcd.AuthenticateResponse.FromString(replies[-1]).token.encode()


def measure(loads: Sequence[Load], plan: Plan) -> list[float]:
    """Return the microseconds of CPU for a request of each load. Raises `LoadFailed` for any wrong answer.

    The loads take turns of some milliseconds, because the speed of a shared machine changes within seconds.
    """
    with ExitStack() as connections:
        callers = [connections.enter_context(_caller(load)) for load in loads]
        for load, caller in zip(loads, callers, strict=True):
            caller.make(len(load.draws) - plan.calls)
        before = [load.cluster.nodes[0].cpu_seconds for load in loads]
        for made in range(0, plan.calls, CALLS_IN_TURN):
            for caller in callers:
                caller.make(min(CALLS_IN_TURN, plan.calls - made))
        after = [load.cluster.nodes[0].cpu_seconds for load in loads]
        for load, caller in zip(loads, callers, strict=True):
            check(load.draws, caller.replies())
    return [(end - begin) * 1e6 / plan.calls for begin, end in zip(before, after, strict=True)]


def _caller(load: Load) -> Caller:
    address, draws, token = load.cluster.addresses[0], load.draws, load.token
    revisions = _write_own_keys(address, draws, token)
    _read_ranges(address, draws, token)
    return Caller(address, PEAK, [request_shapes.call(each, revisions.get(each.own_key, 0), token) for each in draws])


def check(draws: Sequence[Draw], replies: Sequence[bytes]) -> None:
    """Raise `LoadFailed` unless each reply shows the work that its request was meant to cause."""
    for each, message in zip(draws, replies, strict=True):
        reply = each.shape.method.reply.FromString(message)
        if not each.shape.is_right(reply):
            raise LoadFailed(f"{each.shape.method.path} gave an unexpected reply: {reply}")


def _write_own_keys(address: str, draws: Sequence[Draw], token: bytes) -> Mapping[bytes, int]:
    """Write the keys that requests will update or delete, and return their revisions."""
    keys = [each.own_key for each in draws if each.shape.needs_own_key]
    replies = call_all(address, PEAK, [_prepared(key, token) for key in keys])
    return {key: PUT.reply.FromString(reply).header.revision for key, reply in zip(keys, replies, strict=True)}


def _read_ranges(address: str, draws: Sequence[Draw], token: bytes) -> None:
    """Read each range of a load once, so that no load gains from those before it."""
    requests = (each.shape.request(each, 0) for each in draws if each.shape.method is RANGE)
    ranges = sorted({(each.key, each.range_end) for each in requests if each.range_end})
    call_all(
        address, PEAK, [_call(RANGE.path, etcd.RangeRequest(key=key, range_end=end), token) for key, end in ranges]
    )


def _prepared(key: bytes, token: bytes) -> Call:
    return _call(PUT.path, etcd.PutRequest(key=key, value=PREPARED_VALUE), token)


def _call(path: str, request: Any, token: bytes = b"") -> Call:
    return Call(path, request.SerializeToString(), ((b"token", token),) if token else ())
