"""What a cluster of 3.0 nodes says about its version."""


def test_the_nodes_run_3_0(ctl):
    assert {node["version"] for node in ctl("node", "list")["nodes"]} == {"3.0.0"}
