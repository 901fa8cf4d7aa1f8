"""Methods of the newest MilvusClient that no test of a feature calls."""


import grpc
import pytest
from local_cluster import CALL_SECONDS, RECONNECT_SECONDS
from pymilvus import DataType, MilvusClient, MilvusException
from pymilvus.client.types import CompactionTaskState, CompactionType, ResourceGroupConfig, SegmentState, State
from waiting import wait_for

UNIMPLEMENTED = 10
SOON = {"timeout": CALL_SECONDS}
POLICY = {"policy_name": "own", "policy_type": "permissive", "actions": "query", "using_expr": "id > 0"}
RLS, EXTERNAL = "row-level security", "external collections"
REFUSED: dict[str, tuple[str, dict[str, object]]] = {
    "create_row_policy": (RLS, {"collection_name": "books", **POLICY}),
    "update_row_policy": (RLS, {"collection_name": "books", **POLICY}),
    "drop_row_policy": (RLS, {"collection_name": "books", "policy_name": "own"}),
    "list_row_policies": (RLS, {"collection_name": "books"}),
    "set_rls_principal_tags": (RLS, {"collection_name": "books", "principal_name": "ann", "tags": {"team": "a"}}),
    "get_rls_principal_tags": (RLS, {"collection_name": "books", "principal_name": "ann"}),
    "delete_rls_principal_tags": (RLS, {"collection_name": "books", "principal_name": "ann"}),
    "list_rls_principals": (RLS, {"collection_name": "books"}),
    "refresh_external_collection": (EXTERNAL, {"collection_name": "books"}),
    "get_refresh_external_collection_progress": (EXTERNAL, {"job_id": 1}),
    "list_refresh_external_collection_jobs": (EXTERNAL, {}),
}


@pytest.mark.parametrize("method", REFUSED)
def test_a_missing_feature_is_named(client, refused, method):
    feature, arguments = REFUSED[method]
    assert feature in refused(UNIMPLEMENTED, lambda: getattr(client, method)(**arguments, **SOON))


def test_replication_is_refused(client, refused):
    start = {"id": "1", "wal_name": "WoodPecker"}
    assert "replication" in refused(UNIMPLEMENTED, lambda: list(client.dump_messages("dml_0", start, **SOON)))
    # This reply has no status.
    with pytest.raises(grpc.RpcError, match="does not support replication"):
        client.get_replicate_info("other", "dml_0", **SOON)
    own = client.get_replicate_configuration(**SOON)
    assert not own.cross_cluster_topology
    pchannels = [[f"{name}-rootcoord-dml_{number}" for number in range(16)] for name in ("by-dev", "other")]
    clusters = [
        {"cluster_id": name, "connection_param": {"uri": f"http://127.0.0.1:{port}"}, "pchannels": channels}
        for name, port, channels in zip(("by-dev", "other"), (1, 2), pchannels, strict=True)
    ]
    edge = {"source_cluster_id": "by-dev", "target_cluster_id": "other"}
    refused(UNIMPLEMENTED, lambda: client.update_replicate_configuration(clusters, [edge], **SOON))


@pytest.fixture
def books(client, name):
    schema = MilvusClient.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    client.create_collection(name, schema=schema, **SOON)
    yield name
    client.drop_collection(name, **SOON)


def test_a_small_target_size_is_refused(client, refused, books):
    assert "targetSize 1 MB" in refused(1100, lambda: client.compact(books, target_size=1, **SOON))


def test_segments_by_their_state_and_the_compactions_of_a_collection(client, refused, books):
    def segments(*states):
        return client.list_segments(books, states=states, **SOON)

    assert client.list_compaction_tasks(books, **SOON).plans == []
    refused(100, lambda: client.list_compaction_tasks("nothing", **SOON))
    for row in range(2):
        client.insert(books, [{"id": row, "vector": [row, 0]}], **SOON)
        wait_for(lambda: segments(SegmentState.Growing))
        client.flush(books, timeout=RECONNECT_SECONDS)
    wait_for(lambda: [one.is_sorted for one in segments(SegmentState.Flushed)] == [True, True])
    assert segments(SegmentState.Growing) == []
    sources = sorted(one.segment_id for one in segments(SegmentState.Flushed))

    request = client.compact(books, **SOON)
    wait_for(lambda: client.list_compaction_tasks(books, **SOON).state == State.Completed)
    (task,) = client.list_compaction_tasks(books, **SOON).plans
    (merged,) = segments(SegmentState.Flushed)
    assert (sorted(task.sources), task.targets, task.trigger_id) == (sources, [merged.segment_id], request)
    assert (task.compaction_type, task.state) == (CompactionType.MixCompaction, CompactionTaskState.Completed)
    assert (task.channel, task.partition_id) == (merged.insert_channel, merged.partition_id) and task.channel
    assert sorted(merged.compaction_from) == sources
    assert set(sources) <= {one.segment_id for one in segments(SegmentState.Dropped)}


def test_calls_about_a_loaded_collection(client, refused, books):
    client.insert(books, [{"id": row, "vector": [row, 0]} for row in range(3)], **SOON)
    client.flush(books, timeout=RECONNECT_SECONDS)
    index = MilvusClient.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    client.create_index(books, index, timeout=RECONNECT_SECONDS)
    client.load_collection(books, timeout=RECONNECT_SECONDS)
    wait_for(lambda: [one.num_rows for one in client.list_loaded_segments(books, **SOON)] == [3])
    assert client.get_flush_all_state(flush_all_ts=1, **SOON)
    refused(300, lambda: client.transfer_replica("__default_resource_group", "nothing", books, 1, **SOON))
    with pytest.raises(MilvusException, match="nothing"):
        client.optimize("nothing", **SOON)


def test_changes_of_users_and_resource_groups(client):
    client.create_user("described", "a password", **SOON)
    client.update_user("described", "reads books", **SOON)
    assert client.describe_user("described", **SOON)["description"] == "reads books"
    client.drop_user("described", **SOON)

    client.create_resource_group("spare", **SOON)
    for limit in (1, 0):
        config = ResourceGroupConfig(requests={"node_num": 0}, limits={"node_num": limit})
        config.node_filter.node_labels.add(key="on", value="no node")
        client.update_resource_groups({"spare": config}, **SOON)
        assert client.describe_resource_group("spare", **SOON).config.limits.node_num == limit
    client.drop_resource_group("spare", **SOON)
