"""The services of standalone.yaml, with their rows and their WAL in a local store, are restored as the manual says."""

import shlex
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from busy_backup import BusyBackup
from deployment import Milvus
from processes import eventually
from standalone import Standalone

# By default, Woodpecker begins a new segment every 10 minutes.
ROLLING = "WOODPECKER_CLIENT_SEGMENTROLLINGPOLICY_MAXINTERVAL=5s"


@pytest.fixture
def standalone(milvus: Milvus, tmp_path: Path) -> Iterator[Standalone]:
    with ExitStack() as stack:
        standalone = Standalone(milvus, tmp_path, stack, "script")
        standalone.roost_settings = {"ROOST_OBJECT_STORAGE_GC_HEARTBEAT_MS": "1000"}
        standalone.write_variables()
        # A migrated standalone has the name of its WAL among its stored settings.
        with (standalone.folder / "roost/milvus.env").open("a") as variables:
            print("MQ_TYPE=woodpecker", ROLLING, sep="\n", file=variables)
        standalone.compose_up()
        standalone.follow_manual("COMPOSE_PROFILES")
        standalone.compose_up()
        standalone.wait_for_proxy()
        yield standalone


def wait_for_new_wal_segments(standalone: Standalone) -> None:
    def segments() -> int:
        return len(list(standalone.folder.glob("volumes/milvus/data/wp/**/data.log")))

    enough = segments() + 6
    eventually("Woodpecker begins new segments", lambda: segments() >= enough)


def test_a_backup_amid_changes_and_undrops(standalone: Standalone) -> None:
    backup = BusyBackup(standalone.client(), partial(standalone.ctl, "--yes"))
    backup.take(partial(wait_for_new_wal_segments, standalone))

    standalone.kill_services()
    _, arguments = standalone.from_manual("backup restore", "backup.md").split(" roostctl roost ")
    standalone.ctl("--yes", *shlex.split(arguments))
    standalone.restart_services()
    standalone.wait_for_proxy()
    backup.assert_restored(standalone.client())
