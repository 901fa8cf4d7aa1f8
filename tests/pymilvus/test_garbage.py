"""Garbage collection and backups on S3 and Azure servers, as an operator uses them: through roostd and roostctl."""

import base64
import itertools
import json
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from local_cluster import PORTS, free_port_offset
from object_stores import PAGE, PATIENCE_SECONDS, Azurite, Moto, ObjectStore, place
from waiting import wait_for

CONTENT = "rows"
# Ids below 100 count as assigned in every cluster.
GARBAGE = {f"files/insert_log/1/2/3/0/{log}" for log in range(10, 15 + 2 * PAGE)} | {
    "files/stats_log/1/2/3/100/4",
    "files/delta_log/1/-1/5/6",
    "files/index_files/7/1/2/3/a name+with&signs",
}
KEPT = {
    "files2/insert_log/1/2/3/0/4",  # another root path
    "files/insert_log2/1/2/3/0/4",  # another prefix
    "files/insert_log/notes.txt",  # not a Milvus file name
    f"files/insert_log/1/2/{2**49}/0/4",  # an id that this cluster has not assigned
}
FOREIGN = f"files/insert_log/1/2/{2**63 - 1}/0/4"

_buckets = itertools.count(1)


class Site:
    """One Roost node, and its own bucket with GARBAGE and KEPT."""

    def __init__(self, home: Path, store: ObjectStore) -> None:
        self.home, self.store, self.bucket = home, store, f"bucket-{next(_buckets)}"
        self.roostctl = place("ROOSTCTL")
        self.sections: dict[str, object] = {}
        offset = free_port_offset()
        self.client, self.internal, self.peer, self.http = (f"127.0.0.1:{first + offset}" for first, _ in PORTS)
        store.create(self.bucket)
        for file in GARBAGE | KEPT:
            store.request("PUT", f"{self.bucket}/{file}", CONTENT)

    def files(self) -> set[str]:
        return self.store.existing(self.bucket, GARBAGE | KEPT)

    @contextmanager
    def running(self, **changes: object) -> Iterator[None]:
        """Runs the node with these overrides for `object_storage`."""
        addresses = {"client": self.client, "internal": self.internal, "peer": self.peer}
        config = {
            "node": {"id": 1, "data_dir": str(self.home / "data")},
            "listen": addresses | {"http": self.http},
            "cluster": {"initial_members": [{"id": 1, **addresses}]},
            "storage": {"ballast_bytes": 0, "min_free_bytes": 16 << 20},
            "object_storage": {
                "cloud_provider": self.store.provider,
                "address": self.store.address,
                "bucket": self.bucket,
                "iam": False,
                "access_key_id": self.store.key_id,
                "secret_access_key": self.store.key,
                "request_timeout_ms": PATIENCE_SECONDS * 1000,
                "gc_missing_tolerance_ms": 0,
                **changes,
            },
        }
        (self.home / "roost.yaml").write_text(json.dumps(config | self.sections))
        # Neither the user's settings nor proxies apply.
        environment = {name: value for name, value in os.environ.items() if name.startswith("RUST_")}
        with (self.home / "log").open("a") as log:
            node = subprocess.Popen(
                [place("ROOSTD"), "--config", "roost.yaml"], cwd=self.home, env=environment, stderr=log
            )
        try:
            # A command that changes nothing, and succeeds once the node leads and supports garbage collection.
            deadline = time.monotonic() + PATIENCE_SECONDS
            while (done := self.try_ctl("gc", "resume", "--ticket", "none")).returncode != 0:
                assert node.poll() is None and time.monotonic() < deadline, done.stderr
                time.sleep(0.2)
            yield
        finally:
            node.kill()
            node.wait()
            print(self.log())  # pytest shows it if the test fails

    def log(self) -> str:
        return (self.home / "log").read_text()

    def try_ctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        options = ["--endpoint", self.internal, "--timeout", f"{PATIENCE_SECONDS}s", "--yes", "-o", "json"]
        return subprocess.run([self.roostctl, *options, *arguments], cwd=self.home, capture_output=True, text=True)

    def ctl(self, *arguments: str) -> Any:
        done = self.try_ctl(*arguments)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def collect(self, *options: str) -> Any:
        """Starts a GC run, and returns it once it has finished."""
        return self.ended(self.ctl("gc", "run", *options))

    def release(self, *options: str) -> None:
        """Repeats dry run and release until the last sign of another cluster is old enough."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while self.collect("--dry-run") and (done := self.try_ctl("gc", "release", *options)).returncode != 0:
            assert time.monotonic() < deadline, done.stderr
            time.sleep(0.2)

    def ended(self, run: Any) -> Any:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while run["ended_ms"] is None:
            assert time.monotonic() < deadline, run
            time.sleep(0.1)
            run = self.ctl("gc", "show", str(run["id"]))
        return run


@pytest.fixture(scope="module", params=[Moto, Azurite])
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ObjectStore]:
    server = request.param(tmp_path_factory.mktemp("store"))
    with server.running():
        yield server


@pytest.fixture
def site(tmp_path: Path, store: ObjectStore) -> Site:
    return Site(tmp_path, store)


def assert_found_all(run: Any) -> None:
    assert (run["errors"], run["state"]) == ([], "completed")
    assert (run["files"], run["bytes"]) == (len(GARBAGE), len(GARBAGE) * len(CONTENT))


def test_a_dry_run_shows_all_pages_and_a_paused_run_deletes_them_when_resumed(site: Site) -> None:
    assert len(site.store.first_page(site.bucket)) == PAGE
    with site.running():
        site.ctl("gc", "pause")
        paused = site.ctl("gc", "run")
        dry = site.ctl("gc", "run", "--dry-run", "--wait")
        assert_found_all(dry)
        assert set(dry["examples"]) == GARBAGE
        assert site.ctl("gc", "show", str(paused["id"]))["state"] == "pending"
        assert site.files() == GARBAGE | KEPT

        site.ctl("gc", "resume")
        assert_found_all(site.ended(paused))
        assert site.files() == KEPT


def test_a_restored_cluster_deletes_only_after_a_dry_run_and_a_release(site: Site) -> None:
    with site.running(gc_missing_tolerance_ms=3_600_000, gc_heartbeat_ms=250):
        run = site.collect()
        assert (run["state"], run["files"]) == ("completed", 0), "the server's times show that the files are new"
        site.ctl("snapshot", "save", "backup.roost")
    member = f"id=1,peer={site.peer},client={site.client},internal={site.internal}"
    site.ctl("snapshot", "restore", "backup.roost", "--data-dir", "data", "--node-id", "1", "--member", member)
    with site.running():
        for command in ("run", "release"):
            assert "restored from a backup" in site.try_ctl("gc", command).stderr
        assert_found_all(site.collect("--dry-run"))
        site.release()
        assert_found_all(site.collect())
        assert site.files() == KEPT


def test_a_foreign_file_holds_deletions_back_and_stays_until_it_is_adopted(site: Site) -> None:
    site.store.request("PUT", f"{site.bucket}/{FOREIGN}", CONTENT)
    with site.running(gc_heartbeat_ms=250):
        assert "another cluster" in site.collect()["errors"][0]
        assert site.files() == GARBAGE | KEPT
        site.release()
        run = site.collect()
        assert_found_all(run)
        assert run["foreign_examples"] == [FOREIGN]
        site.release("--adopt")
        assert site.collect()["files"] == 1
    assert site.store.existing(site.bucket, KEPT | {FOREIGN}) == KEPT


def test_at_the_top_of_a_bucket_only_the_own_folders_are_cleaned(site: Site) -> None:
    garbage, kept = "insert_log/1/2/3/0/4", {"wp/1/2/3.blk", "backup/insert_log/1/2/3/0/4", "insert_log/notes.txt"}
    for file in kept | {garbage}:
        site.store.request("PUT", f"{site.bucket}/{file}", CONTENT)
    with site.running(root_path=""):
        run = site.collect()
    assert (run["errors"], run["files"]) == ([], 1)
    assert site.store.existing(site.bucket, kept | {garbage}) == kept
    assert site.files() == GARBAGE | KEPT


def test_a_failed_run_names_the_cause_and_no_secret(site: Site) -> None:
    wrong_key = base64.b64encode(b"this key is wrong").decode()
    with socket.socket() as down:
        # A port that is bound but does not listen refuses connections, like that of a stopped server.
        down.bind(("127.0.0.1", 0))
        faults = {
            site.store.wrong_key_error: {"secret_access_key": wrong_key},
            "Connection refused": {"address": f"127.0.0.1:{down.getsockname()[1]}"},
        }
        for cause, changes in faults.items():
            with site.running(**changes):
                run = site.collect()
            assert (run["state"], run["files"]) == ("partially-failed", 0)
            assert cause in run["errors"][0]
            for secret in (wrong_key, site.store.key, site.store.key_id):
                assert secret not in json.dumps(run) + site.log()
    assert site.files() == GARBAGE | KEPT


def test_a_swapped_secret_is_used_without_a_restart(site: Site) -> None:
    def mount(version: str, key: str) -> None:
        """Swaps the symlink to the directory of both files, as Kubernetes does."""
        (site.home / version).mkdir()
        (site.home / version / "id").write_text(site.store.key_id)
        (site.home / version / "key").write_text(key)
        (site.home / "next").symlink_to(version)
        (site.home / "next").replace(site.home / "secret")

    scheme = "az" if site.store.provider == "azure" else "s3"
    site.sections["backup"] = {"url": f"{scheme}://{site.bucket}/backups"}
    mount("old", base64.b64encode(b"this key is revoked").decode())
    with site.running(access_key_id_file="secret/id", secret_access_key_file="secret/key"):
        assert site.store.wrong_key_error in site.collect()["errors"][0]
        mount("new", site.store.key)
        deadline = time.monotonic() + PATIENCE_SECONDS
        while errors := site.collect("--dry-run")["errors"]:
            assert time.monotonic() < deadline, errors
            time.sleep(0.2)
        site.ctl("backup", "now")
    assert site.store.key not in site.log() and "need a restart" not in site.log()


def test_a_backup_in_a_bucket_is_kept_removed_and_restored(site: Site) -> None:
    scheme = "az" if site.store.provider == "azure" else "s3"
    site.sections = {"backup": {"url": f"{scheme}://{site.bucket}/safe/roost", "keep": 1}}
    with site.running():
        first = site.ctl("backup", "now")["name"]
        files = {f"safe/roost/{first}.json", f"safe/roost/{first}.000000.part"}
        assert site.store.existing(site.bucket, files) == files
        site.ctl("db", "create", "kept")
        second = site.ctl("backup", "now")["name"]
        assert site.ctl("backup", "verify")["name"] == second
        wait_for(lambda: not site.store.existing(site.bucket, files), "the first backup stays", PATIENCE_SECONDS)

    shutil.rmtree(site.home / "data")
    listed = site.ctl("backup", "list", "--config", "roost.yaml")["backups"]
    assert [backup["name"] for backup in listed] == [second]
    assert site.ctl("backup", "restore", "--config", "roost.yaml")["name"] == second
    with site.running():
        assert "kept" in str(site.ctl("db", "list"))
