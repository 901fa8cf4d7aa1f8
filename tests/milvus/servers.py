"""The servers that Milvus depends on, at the addresses of its shipped settings."""

import json
import subprocess
from pathlib import Path

import pulsar
from minio import Minio
from object_stores import place
from processes import Process, answers, listens

BUCKET = "a-bucket"
BACKUP_BUCKET = "backups"
ETCD = "127.0.0.1:2379"
KAFKA = "127.0.0.1:9092"


def store() -> Minio:
    return Minio("127.0.0.1:9000", access_key="minioadmin", secret_key="minioadmin", secure=False)


def files(prefix: str) -> set[str]:
    """The bucket must allow listings without a signature, because the store's clock may differ from this process'."""
    anonymous = Minio("127.0.0.1:9000", secure=False)
    return {file.object_name for file in anonymous.list_objects(BUCKET, prefix, recursive=True)}


def allow_listings() -> None:
    allowed = {"Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket", "Resource": f"arn:aws:s3:::{BUCKET}"}
    store().set_bucket_policy(BUCKET, json.dumps({"Version": "2012-10-17", "Statement": [allowed]}))


def minio(home: Path) -> Process:
    program = place("ROOST_SERVERS") / "minio/bin/minio"
    environment = {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    command = [str(program), "server", "--address", ":9000", "data"]
    return Process(home, command, environment, lambda: answers(9000, "/minio/health/cluster"))


def etcd(home: Path) -> Process:
    command = ["etcd", "--listen-client-urls", f"http://{ETCD}", "--advertise-client-urls", f"http://{ETCD}"]
    return Process(home, command, {}, lambda: answers(2379, "/health"))


def broker(log: str, home: Path) -> Process | None:
    """Starts the WAL's message broker. Woodpecker needs none."""
    start = {"kafka": kafka, "pulsar": pulsar_broker}.get(log)
    return start(home) if start else None


def kafka(home: Path, message_bytes: int = 10 << 20) -> Process:
    settings = {
        "process.roles": "broker,controller",
        "node.id": "1",
        "controller.quorum.voters": "1@127.0.0.1:9093",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://{KAFKA},CONTROLLER://127.0.0.1:9093",
        "advertised.listeners": f"PLAINTEXT://{KAFKA}",
        "log.dirs": str(home / "data"),
        "log.cleaner.enable": "false",
        "offsets.topic.replication.factor": "1",
        "offsets.topic.num.partitions": "1",
        # As docs/reference/milvus.md requires.
        "message.max.bytes": str(message_bytes),
    }
    home.mkdir()
    file = home / "server.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    libraries = place("ROOST_SERVERS") / "kafka/*"
    java = ["java", "-Xmx512m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", str(libraries)]
    formatting = ["kafka.tools.StorageTool", "format", "--cluster-id", "cm9vc3QtdGVzdHMtMDAwMQ", "--config", str(file)]
    subprocess.run(java + formatting, check=True, capture_output=True)
    return Process(home, [*java, "kafka.Kafka", file], {}, lambda: listens(9092))


def pulsar_broker(home: Path) -> Process:
    command = pulsar.configure(home, place("ROOST_SERVERS") / "pulsar", "127.0.0.1")
    return Process(home, command, {}, lambda: answers(pulsar.WEB_PORT, pulsar.READY_PATH))
