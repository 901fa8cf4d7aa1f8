"""Calls in the metrics, in `roostctl call list`, in the slow-call log and in traces."""

import base64
import json
import os
import re
import secrets
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from local_cluster import NODES, LocalCluster
from neighbours import Collector, Proxy, Span, http_server
from object_stores import place
from pymilvus.grpc_gen import common_pb2, milvus_pb2, milvus_pb2_grpc
from waiting import wait_for
from watched_cluster import PATIENCE_SECONDS

MILVUS = "milvus.proto.milvus.MilvusService"
PASSWORD = "of-the-root"
PARENT = "b7ad6b7169203331"


class Site(LocalCluster):
    """A cluster with users, which passes calls to `proxy` and exports to `collector`."""

    proxy: Proxy
    collector: Collector

    def ctl(self, *arguments: str, node: int = 1) -> Any:
        command = [str(place("ROOSTCTL")), "--endpoint", self.internal(node), "--yes", "-o", "json", *arguments]
        secret = {"ROOST_CLUSTER_SECRET": (self.home / "secret").read_text()}
        return json.loads(subprocess.check_output(command, env=os.environ | secret))

    def follower(self) -> int:
        leader = self.ctl("leader", "show")["leader"]
        return next(node for node in NODES if node != leader)

    @contextmanager
    def setting(self, key: str, value: object) -> Iterator[None]:
        self.ctl("config", "set", f"{key}={value}")
        try:
            yield
        finally:
            self.ctl("config", "unset", key)

    @contextmanager
    def stub(self, node: int) -> Iterator[Any]:
        with grpc.insecure_channel(self.uri(node).removeprefix("http://")) as channel:
            yield milvus_pb2_grpc.MilvusServiceStub(channel)

    def call(self, node: int, method: str, request: Any, login: str = f"root:{PASSWORD}", **headers: str) -> Any:
        """Returns the reply or gRPC's code. Unlike pymilvus, it makes exactly one call."""
        with self.stub(node) as stub:
            try:
                return getattr(stub, method)(request, metadata=metadata(login, **headers), timeout=PATIENCE_SECONDS)
            except grpc.RpcError as error:
                return error.code()

    def query(self, node: int, collection: str, **headers: str) -> Any:
        return self.call(node, "Query", milvus_pb2.QueryRequest(collection_name=collection), **headers)

    def create_database(self, node: int, **headers: str) -> None:
        request = milvus_pb2.CreateDatabaseRequest(db_name=f"d{secrets.token_hex(4)}")
        assert self.call(node, "CreateDatabase", request, **headers).code == 0

    def post(self, node: int, path: str, body: object, token: str) -> Any:
        request = urllib.request.Request(self.uri(node) + path, json.dumps(body).encode(), {"Authorization": token})
        with suppress(urllib.error.HTTPError), urllib.request.urlopen(request, timeout=PATIENCE_SECONDS) as answer:
            return json.load(answer)

    def samples(self, node: int) -> Counter[str]:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.ports(node)[3]}/metrics") as answer:
            lines = [line.rsplit(" ", 1) for line in answer.read().decode().splitlines() if not line.startswith("#")]
        return Counter({name: int(value) for name, value in lines if value.isdigit()})

    def log(self, node: int) -> list[dict[str, Any]]:
        lines = (self.home / f"node{node}/roostd.log").read_text().split("\n")[:-1]
        return [json.loads(line) for line in lines if line.startswith("{")]


def metadata(login: str, **headers: str) -> list[tuple[str, str]]:
    return [("authorization", base64.b64encode(login.encode()).decode()), *headers.items()]


def responses(method: str, **outcomes: int) -> dict[str, int]:
    return {f'roost_responses_total{{method="{method}",outcome="{name}"}}': count for name, count in outcomes.items()}


def new_trace(flags: str = "01") -> tuple[str, str]:
    trace = secrets.token_hex(16)
    return trace, f"00-{trace}-{PARENT}-{flags}"


def only_child(collector: Collector, trace: str, parent: str, name: str) -> Span:
    def found() -> list[Span]:
        return [span for span in collector.children(trace, parent) if span.name == name]

    [span] = wait_for(found, lambda: (name, collector.children(trace, parent)))
    return span


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    proxy, collector = Proxy(), Collector()
    with ExitStack() as stack:
        site = Site(
            tmp_path_factory.mktemp("calls"),
            ROOST_LOG_FORMAT="json",
            ROOST_SECURITY_AUTHORIZATION_ENABLED="true",
            ROOST_SECURITY_DEFAULT_ROOT_PASSWORD=PASSWORD,
            ROOST_SECURITY_BCRYPT_COST="4",
            ROOST_MILVUS_PROXY_ADDRESSES=stack.enter_context(proxy.serving_grpc()),
            ROOST_MILVUS_PROXY_HTTP_PORT=str(stack.enter_context(http_server(proxy.post))),
            ROOST_TRACE_ENDPOINT=stack.enter_context(collector.serving_grpc()),
            ROOST_TRACE_TLS="false",
            ROOST_TRACE_HEADERS='{"api-key": "of-the-collector"}',
        )
        site.proxy, site.collector = proxy, collector
        stack.enter_context(site.running(wipe=False))
        wait_for(lambda: all(hasattr(site.query(node, "a"), "status") for node in NODES), site.logs)
        yield site


def test_each_call_counts_once_by_its_outcome_on_the_node_that_received_it(site: Site) -> None:
    node = site.follower()
    before = {each: site.samples(each) for each in NODES}
    for listener in ("client", "internal", "peer", "http"):
        assert f'roost_auth_failures_total{{listener="{listener}"}}' in before[node]

    site.create_database(node)
    site.call(node, "CreateDatabase", milvus_pb2.CreateDatabaseRequest(db_name="no name"))
    site.call(node, "DescribeCollection", milvus_pb2.DescribeCollectionRequest(collection_name="missing"))
    site.call(node, "DescribeCollection", milvus_pb2.DescribeCollectionRequest(), login="root:wrong")
    assert len(site.query(node, "large").collection_name) == 1 << 20
    assert site.query(node, "broken").status.code == 2000
    assert site.query(node, "forbidden") == grpc.StatusCode.PERMISSION_DENIED
    for collection, password in [("a", PASSWORD), ("missing", PASSWORD), ("a", "wrong")]:
        site.post(node, "/v2/vectordb/entities/get", {"collectionName": collection}, f"Bearer root:{password}")

    def grown(node: int, *prefixes: str) -> dict[str, int]:
        return {name: count for name, count in (site.samples(node) - before[node]).items() if name.startswith(prefixes)}

    of_clients = ('roost_responses_total{method="milvus.', 'roost_responses_total{method="v2', "roost_auth_failures")
    assert grown(node, *of_clients) == {
        **responses(f"{MILVUS}/CreateDatabase", ok=1, refused=1),
        **responses(f"{MILVUS}/DescribeCollection", refused=1, denied=1),
        **responses(f"{MILVUS}/Query", ok=1, error=1, denied=1),
        **responses("v2/vectordb/entities/get", ok=1, refused=1, denied=1),
        'roost_auth_failures_total{listener="client"}': 2,
    }
    assert [grown(other, *of_clients, "milvus_rootcoord_ddl") for other in NODES if other != node] == [{}, {}]
    assert grown(node, f'roost_calls_total{{method="{MILVUS}/CreateDatabase",code="0"').popitem()[1] == 2
    function = 'function_name="CreateDatabase"'
    assert grown(node, "milvus_rootcoord_ddl").items() >= {
        (f'milvus_rootcoord_ddl_req_count{{{function},status="total"}}', 2),
        (f'milvus_rootcoord_ddl_req_count{{{function},status="success"}}', 1),
        (f'milvus_rootcoord_ddl_req_count{{{function},status="fail"}}', 1),
        (f"milvus_rootcoord_ddl_req_latency_count{{{function}}}", 2),
        (f'milvus_rootcoord_ddl_req_latency_bucket{{le="+Inf",{function}}}', 2),
    }


def test_the_list_sums_up_all_nodes_and_filters(site: Site) -> None:
    password = base64.b64encode(b"of-the-user").decode()
    site.call(1, "CreateCredential", milvus_pb2.CreateCredentialRequest(username="ann", password=password))
    for node in NODES:
        site.call(node, "ListDatabases", milvus_pb2.ListDatabasesRequest(), login="ann:of-the-user")
    site.call(2, "DropDatabase", milvus_pb2.DropDatabaseRequest(db_name="d"), login="ann:of-the-user")

    listed = site.ctl("call", "list", "--user", "ann", "--minutes", "2", node=3)
    assert (listed["nodes"], listed["missing"]) == ([1, 2, 3], [])
    assert [(line["method"], line["ok"], line["denied"]) for line in listed["methods"]] == [
        ("ListDatabases", 3, 0), ("DropDatabase", 0, 1),
    ]
    [user], series = listed["users"], listed["series"]
    assert (user["user"], user["series"]) == ("ann", series["calls"])
    assert (sum(series["calls"]), sum(series["failures"])) == (4, 1)
    assert "permission deny" in user["last_error"] and 0 < user["p50_ms"] <= user["p99_ms"]
    assert len(series["calls"]) * listed["step_ms"] == 120_000
    assert [ms is not None for ms in series["p99_ms"]] == [calls > 0 for calls in series["calls"]]

    site.ctl("db", "list")
    assert [line["user"] for line in site.ctl("call", "list", "--method", "listdatabases")["users"]] == ["ann"]
    assert site.ctl("call", "list", "--method", "ListCalls")["methods"] == []
    assert site.ctl("call", "list", "--method", "ListCalls", "--all")["methods"][0]["service"] == "roost.calls.v1.Calls"
    assert re.search(r"MilvusService/DropDatabase +1 +0 +1 ", site.command("ctl", "call", "list"))


def test_a_kept_error_of_a_query_has_only_its_code(site: Site) -> None:
    assert site.query(1, "broken").status.reason == "segcore error"
    [line] = site.ctl("call", "list", "--method", "Query")["methods"]
    assert line["last_error"].startswith("code 2000 (hidden")


def test_a_kept_error_repeats_no_secret_of_its_request(site: Site) -> None:
    secret = "kept-out-of-lists"
    properties = [common_pb2.KeyValuePair(key=key, value=secret) for key in ("timezone", "api_key")]
    refusal = site.call(1, "AlterDatabase", milvus_pb2.AlterDatabaseRequest(db_name="default", properties=properties))
    assert secret in refusal.reason
    [line] = site.ctl("call", "list", "--method", "AlterDatabase")["methods"]
    assert line["last_error"] == refusal.reason.replace(secret, "(secret)")


def test_a_slow_call_is_logged_once_with_the_phases_of_its_leader(site: Site) -> None:
    node, (trace, parent) = site.follower(), new_trace("00")
    with site.setting("log.slow_request_ms", 1):
        site.create_database(node, traceparent=parent, client_request_id="mine")
        login = {"name": "root", "password": (site.home / "secret").read_text()}
        token = site.post(node, "/v3/auth/authenticate", login, "")
        for _ in range(50):
            assert site.post(node, "/v3/kv/put", {"key": "YQ=="}, token["token"])

    lines = {each: [line for line in site.log(each) if line.get("trace_id") == trace] for each in NODES}
    [line] = lines.pop(node)
    assert list(lines.values()) == [[], []]
    assert (line["target"], line["user"], line["request_id"], line["outcome"]) == ("slow", "root", "mine", "ok")
    [call] = [call for call in site.ctl("call", "list")["slow"] if call["trace_id"] == trace]
    phases = {phase["name"]: phase["ms"] for phase in call["phases"]}
    assert phases == {name: float(ms) for name, ms in (phase.split("=") for phase in line["phases"].split())}
    assert phases.keys() >= {"authentication", "forwarding", "leader.commit", "leader.handler", "handler"}
    assert (call["node"], sum(phases.values())) == (node, pytest.approx(call["took_ms"]))

    puts = site.ctl("call", "list", "--method", "Put")["slow"]
    assert "leader.commit" in [phase["name"] for phase in puts[0]["phases"]]
    assert 0 < sum(line.get("method") == "etcdserverpb.KV/Put" for line in site.log(node)) < len(puts)


def test_a_call_that_hangs_at_a_proxy_is_in_flight_and_then_an_error(site: Site) -> None:
    trace, parent = new_trace()
    with site.setting("log.slow_request_ms", 1), site.stub(2) as stub:
        request = milvus_pb2.QueryRequest(collection_name="held")
        call = stub.Query.future(request, metadata=metadata(f"root:{PASSWORD}", traceparent=parent))
        wait_for(lambda: trace in site.proxy.last_headers.get("traceparent", ""), "the proxy is not called")
        assert site.samples(2)["roost_requests_in_flight"] >= 1
        assert [site.ctl("call", "list", "--user", user)["in_flight"] for user in ("root", "ann")] == [1, 0]
        call.cancel()
        span = only_child(site.collector, trace, PARENT, f"{MILVUS}/Query")
    site.proxy.released.set()
    assert site.proxy.last_headers["traceparent"] == f"00-{trace}-{span.id}-01"
    assert "the caller left" in span.failure
    listed = site.ctl("call", "list", "--method", "Query")
    newest = listed["slow"][0]
    assert (newest["outcome"], newest["phases"][0]["name"], listed["in_flight"]) == ("error", "proxy", 0)


def test_a_trace_continues_through_the_follower_to_the_leader(site: Site) -> None:
    node, (trace, parent), name = site.follower(), new_trace(), f"{MILVUS}/CreateDatabase"
    began_ns = time.time_ns()
    site.create_database(node, traceparent=parent)
    received = only_child(site.collector, trace, PARENT, name)
    forwarding = only_child(site.collector, trace, received.id, "forwarding")
    on_leader = only_child(site.collector, trace, received.id, name)
    commit = only_child(site.collector, trace, on_leader.id, "commit")
    assert began_ns < received.start_ns < forwarding.start_ns < commit.start_ns < commit.end_ns < received.end_ns
    expected = {"service.name": "roost", "service.instance.id": str(node), "user.name": "root", "roost.outcome": "ok"}
    assert received.attributes.items() >= expected.items()
    assert on_leader.attributes["service.instance.id"] != str(node)
    assert received.headers["api-key"] == "of-the-collector"


def test_a_parent_decides_whether_a_call_is_sampled_and_else_the_fraction(site: Site) -> None:
    (unsampled, parent), (malformed, wrong), request_id = new_trace("00"), new_trace("0x"), secrets.token_hex(16)
    site.query(1, "a", traceparent=wrong)
    with site.setting("trace.sample_fraction", 1):
        site.query(1, "a", traceparent=parent)
        assert site.proxy.last_headers["traceparent"] == parent
        site.query(1, "a", **{"traceparent": wrong, "client-request-id": request_id})
    # A node exports spans in order.
    only_child(site.collector, request_id, "", f"{MILVUS}/Query")
    assert not {unsampled, malformed} & {span.trace for span in site.collector.spans}


def test_an_outage_of_the_collector_costs_one_line(site: Site) -> None:
    def after_a_call(sample: str) -> int:
        assert site.query(1, "a", traceparent=new_trace()[1]).status.code == 0
        return site.samples(1)[sample]

    site.collector.is_down = True
    wait_for(lambda: after_a_call("roost_spans_dropped_total") and site.collector.refused > 1, "no second export")
    site.collector.is_down = False
    exported = site.samples(1)["roost_spans_exported_total"]
    wait_for(lambda: after_a_call("roost_spans_exported_total") > exported, "the export does not go on")
    assert [line["level"] for line in site.log(1) if "traces" in line.get("message", "")] == ["WARN", "INFO"]


def test_spans_that_the_collector_rejects_count_as_dropped(site: Site) -> None:
    dropped = site.samples(1)["roost_spans_dropped_total"]
    site.collector.partial_success = {"rejected_spans": 1, "error_message": "too old"}
    assert site.query(1, "a", traceparent=new_trace()[1]).status.code == 0
    wait_for(lambda: site.samples(1)["roost_spans_dropped_total"] > dropped, "all spans count as exported")
    site.collector.partial_success = None
    wait_for(lambda: any(line.get("error") == "too old" for line in site.log(1)), "the log lacks the reason")


def test_milvus_own_keys_export_by_http_with_tls(site: Site, tmp_path: Path) -> None:
    subprocess.run([place("ROOSTCTL"), "cert", "create", "--dir", tmp_path, "collector"], check=True)
    tls, collector = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), Collector()
    tls.load_cert_chain(tmp_path / "collector/node.crt", tmp_path / "collector/node.key")
    settings = site.settings
    with http_server(collector.post, tls) as port:
        otlp = {"endpoint": f"127.0.0.1:{port}", "method": "http", "headers": base64.b64encode(b'{"a": "b"}').decode()}
        (tmp_path / "user.yaml").write_text(json.dumps({"trace": {"exporter": "otlp", "otlp": otlp}}))
        site.settings = {key: value for key, value in settings.items() if not key.startswith("ROOST_TRACE")}
        site.settings |= {"ROOST_MILVUS_CONFIG_DIR": str(tmp_path), "ROOST_TRACE_AUTHORITY": str(tmp_path / "ca.crt")}
        site.command("restart", "3")
        site.settings = settings
        trace, parent = new_trace()
        site.query(3, "a", traceparent=parent)
        assert only_child(collector, trace, PARENT, f"{MILVUS}/Query").headers["a"] == "b"


def test_one_node_lists_its_calls_without_a_quorum(site: Site) -> None:
    site.kill(2)
    site.command("pause", "3")
    try:
        listed = site.ctl("call", "list", "--method", "Query")
    finally:
        site.kill(3)
    assert (listed["nodes"], listed["missing"], listed["methods"][0]["method"]) == ([1], [2, 3], "Query")
