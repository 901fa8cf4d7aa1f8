"""Fixtures: the installation of Milvus that scripts/test --milvus names, and one cluster of its nodes under Roost."""

import logging
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import servers
from backup_tool import BackupTool
from deployment import ROLES, Milvus, UnderRoost, under_roost
from processes import PATIENCE_SECONDS
from pymilvus import MilvusClient


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--milvus", help="the program")
    parser.addoption("--milvus-configs", help="the folder of its milvus.yaml")
    parser.addoption("--milvus-libraries", default="", help="its LD_LIBRARY_PATH")
    parser.addoption("--older", nargs=3, help="the program, the settings and the libraries that an upgrade starts from")
    parser.addoption("--milvus-backup", help="the program milvus-backup; without it, its test is skipped")
    parser.addoption("--log", default="woodpecker", choices=["woodpecker", "kafka", "pulsar"])
    parser.addoption("--record", action="store_true", help="keep the requests of Milvus' coordinators")
    parser.addoption("--configuration", action="append", default=[], type=Path, help="a folder of Milvus' settings")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "configuration" in metafunc.fixturenames:
        folders = metafunc.config.option.configuration or [Path(__file__).parent / "configuration"]
        metafunc.parametrize("configuration", folders, ids=[folder.name for folder in folders])


def pytest_configure() -> None:
    # pymilvus logs each retry with a traceback.
    logging.getLogger("pymilvus").setLevel(logging.CRITICAL)


@pytest.fixture(scope="session")
def milvus(pytestconfig: pytest.Config) -> Milvus:
    option = pytestconfig.option
    assert option.milvus, "start these tests with scripts/test --milvus PROGRAM"
    return Milvus(Path(option.milvus), Path(option.milvus_configs), option.milvus_libraries, option.log)


@pytest.fixture(scope="session")
def older(pytestconfig: pytest.Config) -> Milvus:
    option = pytestconfig.option
    assert option.older, "start this test with scripts/test --milvus PROGRAM --upgrade-from=PROGRAM"
    program, configs, libraries = option.older
    return Milvus(Path(program), Path(configs), libraries, option.log)


@pytest.fixture(scope="session")
def backup_tool(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> BackupTool:
    if not pytestconfig.option.milvus_backup:
        pytest.skip("--milvus-backup names no program")
    return BackupTool(Path(pytestconfig.option.milvus_backup), tmp_path_factory.mktemp("backup_tool"))


@pytest.fixture(scope="session")
def cluster(milvus: Milvus, tmp_path_factory: pytest.TempPathFactory) -> Iterator[UnderRoost]:
    # With a second streaming node, channels can move. Without the setting, a flush would wait 10 s after another.
    roles = (*ROLES, "streamingnode")
    home = tmp_path_factory.mktemp(milvus.log)
    # Under its own coordinators too, Milvus 2.6.20 panics at a batch of inserts with and without an added field.
    milvus = replace(milvus, settings={"QUERYNODE_DATASYNC_DMLMICROBATCH_MAXMSGNUM": "1"})
    for_backups = {
        "ROOST_OBJECT_STORAGE_SNAPSHOT_LOCATIONS": f'["s3://{servers.BACKUP_BUCKET}"]',
        "ROOST_CLUSTER_GC_PAUSE_NETWORKS": "127.0.0.1",
    }
    with under_roost(milvus, home, roles, ROOST_QUOTA_FLUSH="{enabled: false}", **for_backups) as running:
        yield running


@pytest.fixture
def client(cluster: UnderRoost) -> Iterator[MilvusClient]:
    """A client logged in as root. Teardown drops its collections and checks that all Milvus processes still run."""
    client = cluster.client()
    yield client
    ended = [node for node in cluster.nodes if not node.running]
    for node in ended:
        node.start()
    for collection in client.list_collections(timeout=PATIENCE_SECONDS):
        client.drop_collection(collection, timeout=PATIENCE_SECONDS)
    assert not ended, f"processes of Milvus ended; see {[str(node.log) for node in ended]}"
