"""notices.py CARGO_TOML: prints the licences of the libraries in roostd and roostctl, which must go with each copy."""

import json
import platform
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

Crate = dict[str, Any]
NAMES = ("LICENSE", "LICENCE", "COPYING", "NOTICE")


def libraries(manifest: str) -> list[Crate]:
    target = f"{platform.machine()}-unknown-linux-gnu"
    command = ["cargo", "metadata", "--quiet", "--locked", "--format-version=1", f"--filter-platform={target}"]
    metadata = json.loads(subprocess.check_output([*command, "--manifest-path", manifest]))
    edges = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    pending = [crate["id"] for crate in metadata["packages"] if crate["name"] in ("roostd", "roostctl")]
    reached = set()
    while pending:
        for edge in edges[pending.pop()]:
            is_linked = any(use["kind"] is None for use in edge["dep_kinds"])
            if is_linked and edge["pkg"] not in reached:
                reached.add(edge["pkg"])
                pending.append(edge["pkg"])
    return [crate for crate in metadata["packages"] if crate["id"] in reached and crate["source"]]


def licence_texts(crate: Crate) -> set[str]:
    # A crate that links a C library has that library's licence in a subfolder.
    paths = Path(crate["manifest_path"]).parent.glob("**/*" if crate["links"] else "*")
    files = [path for path in paths if path.name.upper().startswith(NAMES) and path.is_file()]
    return {file.read_text("utf-8", errors="replace").strip() for file in files}


def main(manifest: str) -> None:
    users = defaultdict(list)
    print("Roost contains these libraries. Where one offers a choice, it is used under a permissive licence.\n")
    for crate in libraries(manifest):
        print(f"{crate['name']} {crate['version']}: {crate['license']}")
        for text in sorted(licence_texts(crate)):
            users[text].append(crate["name"])
    for text, names in users.items():
        print(f"\n==== {', '.join(names)}\n\n{text}")


if __name__ == "__main__":
    main(*sys.argv[1:])
