"""Fixtures: the cluster, its three phases, and a client of one node.

The phases are: all nodes up, the leader killed with -9, and the killed node back. Each test is assigned one phase and
one node. With --whole-matrix or the mark whole_matrix, a test runs in every phase and through every live node.
"""

import itertools
import logging
import re
import threading
import time
import zlib

import pytest
from callers import CALLERS
from local_cluster import CALL_SECONDS, NODES, FailoverCluster, LocalCluster
from pymilvus import DataType, MilvusClient, MilvusException

REFUSED_SECONDS = 3.0  # far below what retries would take
FAILOVER_SECONDS = 10.0  # generous: machines that run tests are loaded; the measured value is printed
PHASES = ("all_up", "leader_killed", "killed_back")

_cluster: LocalCluster | None = None
_names = itertools.count(1)


def pytest_addoption(parser):
    parser.addoption("--whole-matrix", action="store_true", help="run each test in each phase and through each node")


def runs_everywhere(item):
    return item.config.getoption("--whole-matrix") or item.get_closest_marker("whole_matrix") is not None


def has_turn(item):
    """Whether this is the test's assigned phase and node. Both derive from its name, so failures are reproducible."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if "phase" not in parameters or "node" not in parameters or runs_everywhere(item):
        return True
    cell = (parameters["phase"], parameters["node"])
    others = re.sub("|".join([*PHASES, r"node\d", "-"]), "", item.name)
    cells = list(itertools.product(PHASES, NODES))
    return cell == cells[zlib.crc32(others.encode()) % len(cells)]


def pytest_collection_modifyitems(config, items):
    config.hook.pytest_deselected(items=[item for item in items if not has_turn(item)])
    # Tests with their own clusters come first, so that the shared one does not idle beside them.
    items[:] = sorted(filter(has_turn, items), key=lambda item: "cluster" in item.fixturenames)


def pytest_configure(config):
    # pymilvus logs each retry with a traceback; a failed test says what is wrong by itself.
    logging.getLogger("pymilvus").setLevel(logging.CRITICAL)
    # The ORM is supported as long as pymilvus 2.6 has it. Each call warns that 3.1 will remove it.
    config.addinivalue_line("filterwarnings", "ignore:.*is an ORM-style PyMilvus API")
    config.addinivalue_line("markers", "long: only for scripts/test --long")
    config.addinivalue_line("markers", "whole_matrix: runs in each phase and through each node")


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    global _cluster
    _cluster = FailoverCluster(tmp_path_factory.mktemp("roost"))
    with _cluster.running():
        yield _cluster


@pytest.fixture(scope="session", params=PHASES)
def phase(request, cluster):
    if request.param == "leader_killed":
        kill_the_leader_while_writing(cluster)
    elif request.param == "killed_back":
        cluster.command("up")
        cluster.wait_for_apply_version()
        cluster.wait_for_clients()
    return request.param


@pytest.fixture(params=NODES, ids=lambda node: f"node{node}")
def node(request, cluster, phase):
    if cluster.alive(request.param):
        return request.param
    if runs_everywhere(request.node):
        pytest.skip("this is the node that was killed")
    return next(other for other in NODES if cluster.alive(other))


@pytest.fixture
def client(cluster, node):
    return cluster.client(node)


@pytest.fixture
def name():
    """A collection name that no other test uses."""
    return f"test_{next(_names)}"


@pytest.fixture
def create(cluster, client):
    """Creates a collection through the node under test and remembers that it was acknowledged."""

    def call(name, schema=None, **options):
        client.create_collection(name, schema=schema or book_schema(), timeout=CALL_SECONDS, **options)
        cluster.acknowledged.add(name)

    return call


@pytest.fixture
def drop(cluster, client):
    def call(name):
        # Untrack it first: if the response is lost, the collection may or may not exist.
        cluster.acknowledged.discard(name)
        client.drop_collection(name, timeout=CALL_SECONDS)

    return call


@pytest.fixture
def refused():
    """Runs a call that must fail at once with this code, and returns its error message."""

    def call(code, work):
        started = time.monotonic()
        with pytest.raises(MilvusException) as error:
            work()
        assert error.value.code == code, error.value
        assert time.monotonic() - started < REFUSED_SECONDS
        return error.value.message

    return call


@pytest.fixture(params=CALLERS, ids=lambda kind: kind.label)
def caller(request, cluster, node):
    """Each of pymilvus' three clients in turn, behind the same method names."""
    caller = request.param(cluster.uri(node))
    yield caller
    caller.close()


@pytest.fixture
def others(cluster, node):
    """Clients of the live nodes that are not under test."""
    return [cluster.client(other) for other in NODES if other != node and cluster.alive(other)]


def book_schema(dim=8, vector=DataType.FLOAT_VECTOR):
    schema = MilvusClient.create_schema(auto_id=False, enable_dynamic_field=True, description="books")
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("title", DataType.VARCHAR, max_length=200)
    schema.add_field("embedding", vector, dim=dim)
    return schema


def kill_the_leader_while_writing(cluster):
    """Kills the leader with -9 under writes to every node. Measures how long writes stall on the surviving nodes."""
    leader = cluster.leader()
    stop = threading.Event()
    acknowledged: dict[int, list[tuple[str, float]]] = {node: [] for node in NODES}
    errors = []

    def write(node):
        writer = MilvusClient(uri=cluster.uri(node), timeout=CALL_SECONDS)
        for number in itertools.count():
            if stop.is_set():
                return
            name = f"written_by_{node}_{number}"
            try:
                # Like a retry after an unknown outcome: creation with the same name and schema is idempotent.
                writer.create_collection(name, schema=book_schema(), timeout=CALL_SECONDS)
            except MilvusException as error:
                if node != leader:
                    errors.append(f"through node {node}: {error}")
                return
            acknowledged[node].append((name, time.monotonic()))
            time.sleep(0.01)

    writers = [threading.Thread(target=write, args=(node,), daemon=True) for node in NODES]
    for writer in writers:
        writer.start()
    time.sleep(1.0)
    killed_at = time.monotonic()
    cluster.kill(leader)
    time.sleep(2.0)
    stop.set()
    for writer in writers:
        writer.join(CALL_SECONDS * 2)

    assert not errors, "a client of a survivor must only wait, not fail: " + "; ".join(errors)
    survivors = [node for node in NODES if node != leader]
    waits = []
    for node in survivors:
        after = [when - killed_at for _, when in acknowledged[node] if when > killed_at]
        assert after, f"node {node} acknowledged nothing after the leader was killed"
        # The longest gap that begins before or after the kill is the outage that this writer saw.
        marks = [0.0, *after]
        waits.append(max(later - earlier for earlier, later in itertools.pairwise(marks)))
    before = sum(when <= killed_at for marks in acknowledged.values() for _, when in marks)
    written = [name for marks in acknowledged.values() for name, _ in marks]
    cluster.acknowledged.update(written)
    cluster.findings.append(
        f"leader (node {leader}) killed with -9: writers of the survivors waited at most {max(waits) * 1000:.0f} ms; "
        f"{len(written)} collections acknowledged meanwhile, {before} of them before the kill"
    )
    assert max(waits) < FAILOVER_SECONDS


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Shows the warnings of a failed test's clusters, and keeps their logs."""
    report = yield
    for fixture in item.funcargs.values() if report.failed else []:
        if isinstance(fixture, LocalCluster):
            fixture.failed = True
            title = f"warnings until {time.strftime('%T', time.gmtime())}Z in {fixture.home}"
            report.sections.append((title, fixture.last_warnings()))
    return report


def pytest_terminal_summary(terminalreporter):
    for finding in _cluster.findings if _cluster else []:
        terminalreporter.write_line(f"measured: {finding}")
