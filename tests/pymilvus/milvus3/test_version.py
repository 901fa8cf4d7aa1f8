"""What a cluster of 3.0 nodes says about its version and its privileges."""

import pytest
from local_cluster import CALL_SECONDS, LocalCluster
from pymilvus import MilvusClient
from waiting import wait_for

SOON = {"timeout": CALL_SECONDS}
PROXY = 6


def members(client: MilvusClient, group: str) -> set[str]:
    listed = client.list_privilege_groups(**SOON)
    return next(set(one["privileges"]) for one in listed if one["privilege_group"] == group)


def test_clients_are_told_the_version_of_the_nodes(client, ctl):
    assert {node["version"] for node in ctl("node", "list")["nodes"]} == {"3.0.0"}
    assert client.get_server_version(**SOON) == "3.0.0"


@pytest.fixture
def own(tmp_path):
    with LocalCluster(tmp_path).running() as cluster:
        yield cluster


@pytest.mark.long
def test_privileges_follow_the_nodes_to_3_0_and_back(own, refused):
    # Until 3.0 nodes join, the privilege names of 3.0 can be used as group names.
    root = own.client(1)
    wait_for(lambda: "root" in root.list_users(**SOON))
    root.create_role("keeper", **SOON)
    refused(1100, lambda: root.grant_privilege_v2("keeper", "CreateSnapshot", "*", "default", **SOON))
    root.create_privilege_group("Expr", **SOON)
    root.add_privileges_to_group("Expr", ["GetStatistics"], **SOON)
    root.grant_privilege_v2("keeper", "Expr", "*", "default", **SOON)
    root.grant_privilege_v2("keeper", "DatabaseAdmin", "*", "default", **SOON)
    root.create_user("ann", "a password", **SOON)
    root.grant_role("ann", "keeper", **SOON)
    root.create_database("other", **SOON)
    own.simulate("3.0.0")
    root.create_collection("first", 2, **SOON)
    own.settings["ROOST_SECURITY_AUTHORIZATION_ENABLED"] = "true"
    own.command("restart", "all")

    root = MilvusClient(own.uri(2), token="root:Milvus", **SOON)
    ann = MilvusClient(own.uri(3), token="ann:a password", **SOON)
    assert {"RenameCollection"} == members(root, "DatabaseAdmin") & {"RenameCollection", "CreateSnapshot"}
    assert {"CreateSnapshot", "RestoreSnapshot"} <= members(root, "CollectionAdmin")
    assert ann.get_collection_stats("first", **SOON) == {"row_count": 0}
    ann.rename_collection("first", "second", **SOON)
    with pytest.raises(Exception, match="PrivilegeRenameCollection: permission deny"):
        ann.rename_collection("second", "third", target_db="other", **SOON)
    root.grant_privilege_v2("keeper", "CreateSnapshot", "*", "default", **SOON)
    root.grant_privilege_v2("keeper", "RestoreSnapshot", "*", "default", **SOON)
    refused(2600, lambda: ann.restore_snapshot("none", "second", "copy", **SOON))
    with pytest.raises(Exception, match="PrivilegeRestoreSnapshot: permission deny"):
        ann.restore_snapshot("none", "second", "copy", target_db_name="other", **SOON)

    own.replace_simulated(PROXY, "2.6.20")
    wait_for(lambda: root.get_server_version(**SOON) == "2.6.20")
    assert "CreateSnapshot" not in members(root, "CollectionAdmin")
    with pytest.raises(Exception, match="PrivilegeRenameCollection: permission deny"):
        ann.rename_collection("second", "third", **SOON)
    root.revoke_privilege_v2("keeper", "CreateSnapshot", "*", "default", **SOON)
