"""The packages are built once for all tests."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from containers import Network, prepare_namespaces
from programs import CHECKOUT, VERSION, run


@pytest.fixture(scope="session")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder: Path = tmp_path_factory.mktemp("dist")
    run(CHECKOUT / "scripts/package", "--uncompressed", "--output", folder)
    return folder


@pytest.fixture(scope="session")
def chart(dist: Path) -> Path:
    return dist / f"roost-{VERSION}.tgz"


@pytest.fixture(scope="session")
def deb(dist: Path) -> Path:
    return next(dist.glob("*.deb"))


@pytest.fixture(scope="session")
def image(dist: Path) -> Path:
    return next(dist.glob("*-image-*"))


@pytest.fixture(scope="session")
def namespaces() -> None:
    if os.geteuid() != 0:
        pytest.skip("containers need root")
    prepare_namespaces()


@pytest.fixture(scope="session")
def bundle(namespaces: None, image: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The unpacked image. umoci verifies its digests."""
    folder: Path = tmp_path_factory.mktemp("image")
    run("tar", "-xf", image, "-C", folder)
    run("umoci", "unpack", "--image", f"{folder}:{VERSION}", folder / "bundle")
    return folder / "bundle"


@pytest.fixture
def network(namespaces: None, tmp_path: Path) -> Iterator[Network]:
    # Unpacking keeps the disk busy, and nodes with slow syncs are not healthy.
    run("mount", "-t", "tmpfs", "tmpfs", tmp_path)
    made = Network(tmp_path)
    yield made
    made.close()
    run("umount", tmp_path)
