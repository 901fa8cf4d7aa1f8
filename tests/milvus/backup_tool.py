"""Runs the program milvus-backup."""

import json
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

import servers
from deployment import ROOT
from processes import PATIENCE_SECONDS


@dataclass(frozen=True)
class BackupTool:
    program: Path
    home: Path

    def configure(self, uri: str, bucket: str, gc_port: int = 0) -> None:
        """Creates the bucket if it is missing. The tool pauses garbage collection at `gc_port`."""
        if not servers.store().bucket_exists(bucket):
            servers.store().make_bucket(bucket)
        user, password = ROOT.split(":")
        port = int(uri.rsplit(":", 1)[1])
        target = {"backupBucketName": bucket, "backupRootPath": "backup"}
        settings = {
            "log": {"level": "info", "console": True},
            "milvus": {"address": "127.0.0.1", "port": port, "user": user, "password": password},
            "minio": {"bucketName": servers.BUCKET, "rootPath": "files"} | target,
            "backup": {"gcPause": {"enable": bool(gc_port), "address": f"http://127.0.0.1:{gc_port}"}},
        }
        (self.home / "backup.yaml").write_text(json.dumps(settings))

    def run(self, *arguments: str) -> None:
        """The command must succeed without a warning, except that newer versions prefer another form of settings."""
        command = [str(self.program), *arguments]
        done = subprocess.run(command, cwd=self.home, env={}, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
        output = done.stdout + done.stderr
        assert done.returncode == 0 and "[INFO]" in output, output
        assert not [line for line in re.findall(r".*\[(?:WARN|ERROR)\].*", output) if "v1 configuration" not in line]
