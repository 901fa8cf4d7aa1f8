"""Three nodes of Roost with simulated Milvus nodes, as the quick start sets them up."""

from collections.abc import Iterator

import pytest
from local_cluster import LocalCluster


@pytest.fixture(scope="module")
def uri(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    cluster = LocalCluster(tmp_path_factory.mktemp("frameworks"))
    try:
        cluster.command("up")
        cluster.wait_for_apply_version()
        cluster.command("milvus", "--simulated")
        yield cluster.uri(1)
    finally:
        cluster.command("down", "--wipe")
