"""Tests the files that scripts/package produces."""

import json
import os
import re
import ssl
from pathlib import Path

import pytest
import yaml
from programs import CHECKOUT, DEPLOY, VERSION, Failed, run


def test_all_files_have_checksums(dist: Path) -> None:
    assert run("sha256sum", "--check", "SHA256SUMS", cwd=dist).count(": OK") == 4


def test_sources_and_manual_name_this_version() -> None:
    chart = yaml.safe_load((DEPLOY / "chart/Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == VERSION
    pages = [CHECKOUT / "docs" / page for page in ("install.md", "backup.md", "reference/packages.md")]
    for file in (DEPLOY / "compose.yaml", DEPLOY / "standalone.yaml", *pages):
        assert set(re.findall(r"roost[-_:](\d+\.\d+\.\d+)", file.read_text())) == {VERSION}


@pytest.mark.parametrize("name", ["compose.yaml", "milvus/helm/values.yaml", "milvus/operator/milvus.yaml"])
def test_every_installation_has_the_image_of_the_store(name: str) -> None:
    """Each file must work alone, so each has a copy of store-image. With UPDATE_MANUAL, this test writes the copies."""
    repository, tag = (DEPLOY / "store-image").read_text().strip().split(":")
    file = DEPLOY / name
    pattern = r"(&store \{ repository: |^  minio:\n    image: )[\w./-]+(, tag: |:)[\w.-]+"
    expected, copies = re.subn(pattern, rf"\g<1>{repository}\g<2>{tag}", file.read_text(), flags=re.MULTILINE)
    if "UPDATE_MANUAL" in os.environ:
        file.write_text(expected)
    assert (file.read_text(), copies) == (expected, 1)


def test_milvus_verifies_the_certificate_of_your_own_store() -> None:
    values = yaml.safe_load((DEPLOY / "milvus/helm/s3.yaml").read_text())
    for role in ("proxy", "streamingNode", "queryNode", "dataNode"):
        assert {"name": "MINIO_SSL_TLSCACERT", "value": ""} in values[role]["extraEnv"]
    resource = yaml.safe_load((DEPLOY / "milvus/operator/milvus-tls-s3.yaml").read_text())
    assert resource["spec"]["config"]["minio"]["ssl"] == {"tlsCACert": ""}


def test_bad_arguments_are_named(tmp_path: Path) -> None:
    with pytest.raises(Failed, match="unknown part: rpm"):
        run(CHECKOUT / "scripts/package", "rpm")
    with pytest.raises(Failed, match="not a program"):
        run("env", f"ROOST_BIN_DIR={tmp_path}", CHECKOUT / "scripts/package", "--output", tmp_path)
    assert not list(tmp_path.iterdir())


def test_the_archive_has_stripped_programs_and_their_manuals(dist: Path, tmp_path: Path) -> None:
    run("tar", "-xf", next(dist.glob("*-linux-*")), "-C", tmp_path, "--strip-components=1")
    for program in ("roostd", "roostctl"):
        assert VERSION in run(tmp_path / "bin" / program, "--version")
        assert ".symtab" not in run("readelf", "--sections", tmp_path / "bin" / program)
        assert ".SH SYNOPSIS" in (tmp_path / f"share/man/man1/{program}.1").read_text()
        run("bash", "-ec", f"source share/bash-completion/completions/{program}; complete -p {program}", cwd=tmp_path)
    assert sorted(file.name for file in tmp_path.glob("share/roost/monitoring/*")) == ["alerts.yaml", "dashboard.json"]
    assert "Apache License" in (tmp_path / "share/doc/roost/LICENSE").read_text()
    assert "The LevelDB Authors" in (tmp_path / "share/doc/roost/NOTICES").read_text()


@pytest.mark.parametrize(("transport", "name"), [("oci-archive", VERSION), ("docker-archive", f"roost:{VERSION}")])
def test_the_image_has_both_formats(image: Path, transport: str, name: str) -> None:
    config = json.loads(run("skopeo", "inspect", "--config", f"{transport}:{image}:{name}"))
    assert config["config"]["User"] == "65532:65532"


def test_the_image_knows_the_public_authorities(bundle: Path) -> None:
    context = ssl.create_default_context(cafile=bundle / "rootfs/etc/ssl/certs/ca-certificates.crt")
    assert "Amazon Root CA 1" in str(context.get_ca_certs())


def test_the_deb_names_its_dependencies(deb: Path) -> None:
    names = {entry.split()[0] for entry in run("dpkg-deb", "--field", deb, "Depends").split(",")}
    assert names == {"adduser", "ca-certificates", "libc6", "libgcc-s1", "libstdc++6"}


def test_the_deb_has_the_manual_and_all_that_it_links_to(deb: Path, tmp_path: Path) -> None:
    run("dpkg-deb", "--extract", deb, tmp_path)
    doc = tmp_path / "usr/share/doc/roost"
    pages = {page.relative_to(CHECKOUT / "docs") for page in (CHECKOUT / "docs").rglob("*.md")}
    assert {page.relative_to(doc / "manual") for page in (doc / "manual").rglob("*.md")} == pages
    links = [(page, link) for page in doc.rglob("*.md") for link in re.findall(r"\]\(([^)#:]+)[)#]", page.read_text())]
    assert (doc / "README.md", "manual/install.md") in links
    assert [(page.name, link) for page, link in links if not (page.parent / link).exists()] == []


def test_the_unit_is_hardened() -> None:
    run("systemd-analyze", "security", "--offline=true", "--threshold=16", DEPLOY / "debian/roost.service")


@pytest.mark.long
def test_the_deb_follows_the_policy_of_debian(deb: Path) -> None:
    uncompressed = "uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball"
    run("lintian", "--allow-root", "--fail-on=error,warning", f"--suppress-tags={uncompressed}", deb)
