"""Backups in S3 and Azure buckets, through roostd and roostctl."""

import shutil
import time

from object_stores import PATIENCE_SECONDS
from test_garbage import Site, site, store

__all__ = ["site", "store"]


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
        deadline = time.monotonic() + PATIENCE_SECONDS
        while site.store.existing(site.bucket, files):
            assert time.monotonic() < deadline
            time.sleep(0.1)

    shutil.rmtree(site.home / "data")
    listed = site.ctl("backup", "list", "--config", "roost.yaml")["backups"]
    assert [backup["name"] for backup in listed] == [second]
    assert site.ctl("backup", "restore", "--config", "roost.yaml")["name"] == second
    with site.running():
        assert "kept" in str(site.ctl("db", "list"))
