"""Packs a folder as an image of one layer. Like that of `docker save`, the file is an OCI and a Docker archive."""

import argparse
import gzip
import hashlib
import io
import json
import os
import tarfile
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

Json = dict[str, Any]
MEDIA_TYPE = "application/vnd.oci.image."


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def path_of(descriptor: Json) -> str:
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


def encode(document: object) -> bytes:
    return json.dumps(document).encode()


def add_file(archive: tarfile.TarFile, name: str, content: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(content)
    archive.addfile(entry, io.BytesIO(content))


def add_blob(archive: tarfile.TarFile, kind: str, content: bytes) -> Json:
    descriptor = {"mediaType": MEDIA_TYPE + kind, "digest": digest(content), "size": len(content)}
    add_file(archive, path_of(descriptor), content)
    return descriptor


def pack_layer(root: Path, process: Json, time: int) -> bytes:
    """The image's user owns its volumes, and root everything else."""
    user, group = map(int, process["User"].split(":"))

    def normalize(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid, entry.gid = (user, group) if f"/{entry.name}" in process["Volumes"] else (0, 0)
        entry.uname = entry.gname = ""
        entry.mtime = time
        return entry

    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as layer:
        for path in sorted(root.iterdir()):
            layer.add(path, path.name, filter=normalize)
    return content.getvalue()


def add_manifests(archive: tarfile.TarFile, config: Json, layer: Json, version: str) -> None:
    kind = "manifest.v1+json"
    document = {"schemaVersion": 2, "mediaType": MEDIA_TYPE + kind, "config": config, "layers": [layer]}
    manifest = add_blob(archive, kind, encode(document))
    manifest["annotations"] = {
        # The long form of roost:VERSION.
        "io.containerd.image.name": f"docker.io/library/roost:{version}",
        "org.opencontainers.image.ref.name": version,
    }
    add_file(archive, "index.json", encode({"schemaVersion": 2, "manifests": [manifest]}))
    add_file(archive, "oci-layout", encode({"imageLayoutVersion": "1.0.0"}))
    for_docker = {"Config": path_of(config), "RepoTags": [f"roost:{version}"], "Layers": [path_of(layer)]}
    add_file(archive, "manifest.json", encode([for_docker]))


def write_image(options: argparse.Namespace, time: int) -> None:
    process = json.loads(options.config.read_text())
    process["Labels"]["org.opencontainers.image.version"] = options.version
    files = pack_layer(options.root, process, time)
    created = datetime.fromtimestamp(time, UTC).isoformat()
    document = {
        "created": created,
        "architecture": options.architecture,
        "os": "linux",
        "config": process,
        "rootfs": {"type": "layers", "diff_ids": [digest(files)]},
        "history": [{"created": created, "created_by": "scripts/package image"}],
    }
    compressed = gzip.compress(files, compresslevel=0 if options.uncompressed else 6, mtime=0)
    with tarfile.open(options.output, "w") as archive:
        layer = add_blob(archive, "layer.v1.tar+gzip", compressed)
        config = add_blob(archive, "config.v1+json", encode(document))
        add_manifests(archive, config, layer, options.version)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--root", type=Path, required=True)
    parser.add_argument("--config", type=Path, required=True)
    parser.add_argument("--version", required=True)
    parser.add_argument("--architecture", required=True)
    parser.add_argument("--uncompressed", action="store_true")
    parser.add_argument("output", type=Path)
    write_image(parser.parse_args(), int(os.environ["SOURCE_DATE_EPOCH"]))
