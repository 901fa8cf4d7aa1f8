"""A standalone Milvus leaves RocksMQ and moves onto one node of Roost, with the commands of the manual."""

import shlex
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import books
import pytest
from deployment import Milvus
from life import WAITING
from processes import eventually
from standalone import Standalone
from tenants import Tenants


@pytest.fixture(params=["script", "Compose"])
def standalone(milvus: Milvus, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Standalone]:
    if request.param == "script" and b"etcd Version: 3.4." in subprocess.check_output(["etcd", "--version"]):
        pytest.skip("the folder of an embedded etcd needs etcd 3.5 on the path")
    with ExitStack() as stack:
        yield Standalone(milvus, tmp_path, stack, request.param)


def arguments(standalone: Standalone, pattern: str) -> list[str]:
    return shlex.split(standalone.from_manual(pattern).removeprefix("docker compose exec roost roostctl"))


def assert_rows_once_loaded(standalone: Standalone, tenants: Tenants) -> None:
    standalone.wait_for_proxy()
    tenants.connect()
    tenants.wait_until_loaded()
    tenants.assert_rows()


def assert_rocksmq_is_refused(standalone: Standalone, *dry_run: str) -> None:
    refused = standalone.try_ctl(*dry_run)
    assert refused.returncode == 1
    assert "RocksMQ" in refused.stdout + refused.stderr


def prepare(standalone: Standalone) -> None:
    standalone.write_variables()
    assert standalone.compose_up() == ["roost"]
    if standalone.kind == "script":
        # An embedded etcd has no key that names the WAL.
        assert_rocksmq_is_refused(standalone, "import", "milvus", "--etcd", "embedded:2379", "--dry-run")
        standalone.stop("embedded")
        standalone.copy_indexes_out()
        assert standalone.compose_up("standalone") == ["etcd", "standalone"]


def leave_rocksmq(standalone: Standalone) -> None:
    dry_run = arguments(standalone, "--dry-run")
    assert_rocksmq_is_refused(standalone, *dry_run)
    altered = standalone.sandboxes.execute("standalone", "sh", "-c", standalone.from_manual("wal/alter"))
    assert '"OK"' in altered.stdout, altered
    eventually("the dry run passes", lambda: standalone.try_ctl(*dry_run).returncode == 0)


def move(standalone: Standalone) -> None:
    standalone.stop("standalone")
    eventually("the sessions end", lambda: not standalone.ctl(*arguments(standalone, "--dry-run"))["sessions"])
    report = standalone.ctl(*arguments(standalone, "etcd:2379$"))
    assert (report["outcome"], report["unknown"]["lines"]) == ("done", [])
    standalone.stop("etcd")
    standalone.follow_manual("COMPOSE_PROFILES")
    assert standalone.compose_up() == ["datanode", "milvus"]


def compact_and_collect(standalone: Standalone, tenants: Tenants) -> None:
    """A backup pins the files that it references, so only later segments can be collected."""
    eventually("a backup is made unasked", lambda: standalone.ctl("backup", "list")["backups"])
    tenants.write()
    garbage = tenants.merge() & standalone.segments_with_files()
    dry = standalone.ctl("gc", "run", "--dry-run", "--wait")
    assert (dry["errors"], dry["missing_files"], dry["foreign_files"]) == ([], 0, 0), dry
    standalone.ctl("--yes", "gc", "release")

    def is_collected() -> bool:
        run = standalone.ctl("--yes", "gc", "run", "--wait")
        assert (run["errors"], run["missing_files"]) == ([], 0), run
        return bool(garbage - standalone.segments_with_files())

    eventually("Roost deletes garbage", is_collected)


def test_a_standalone_moves(standalone: Standalone) -> None:
    standalone.start()
    tenants = Tenants(standalone)
    tenants.settle_in()
    tenants.write()
    prepare(standalone)
    assert_rows_once_loaded(standalone, tenants)

    leave_rocksmq(standalone)
    # These writes are only in the new WAL.
    tenants.write()
    catalogue = tenants.catalogue()
    move(standalone)
    assert_rows_once_loaded(standalone, tenants)
    tenants.assert_denials()
    assert tenants.catalogue() == catalogue

    # An analyzer needs a streaming node's embedded query node, whose label differs between standalone and cluster.
    tenants.root.create_collection("with_analyzer", schema=books.schema(), num_partitions=1, **WAITING)

    compact_and_collect(standalone, tenants)
    tenants.write()
    standalone.kill_services()
    standalone.restart_services()
    assert_rows_once_loaded(standalone, tenants)
    assert standalone.ctl("doctor")["findings"] == []
