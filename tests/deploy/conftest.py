"""The packages are built once for all tests."""

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from containers import Network, image_spec, prepare_namespaces
from kube.control_plane import control_plane
from kube.machine import Machine
from programs import CHECKOUT, SERVERS, VERSION, run
from release import Release

# This file needs Milvus and its operator, so it runs only when named explicitly.
collect_ignore = ["test_operator.py"]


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
def in_memory(namespaces: None, tmp_path: Path) -> Iterator[Path]:
    # Unpacking keeps the disk busy, and nodes with slow syncs are not healthy.
    run("mount", "-t", "tmpfs", "tmpfs", tmp_path)
    yield tmp_path
    run("umount", "--lazy", tmp_path)


@pytest.fixture
def network(in_memory: Path) -> Iterator[Network]:
    with closing(Network(in_memory)) as made:
        yield made


@pytest.fixture
def machine(request: pytest.FixtureRequest, bundle: Path, in_memory: Path) -> Iterator[Machine]:
    """A Kubernetes cluster with Roost's image. The parameter names the directory of the Kubernetes binaries."""
    with control_plane(SERVERS / getattr(request, "param", "kubernetes"), in_memory), Machine(in_memory) as made:
        made.images[f"registry.example.com/roost:{VERSION}"] = lambda _: image_spec(bundle, {})
        yield made


@pytest.fixture
def release(chart: Path, machine: Machine) -> Release:
    return Release(chart, machine)
