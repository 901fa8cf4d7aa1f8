"""No rollout, eviction or wrong template stops a second pod while one is down."""

from pathlib import Path

import pytest
import troubles
from cluster import voters
from programs import CHECKOUT, VERSION, Failed, run, wait_until
from release import NAMES, Release

pytestmark = pytest.mark.long


@pytest.mark.parametrize("machine", ["kubernetes", "old-kubernetes"], indirect=True)
def test_the_majority_outlives_upgrades_and_wrong_templates(release: Release) -> None:
    release.install()
    with release.keeping_the_majority():
        troubles.upgrade_while_a_pod_is_down(release)
        troubles.roll_back_a_wrong_template(release)
        troubles.roll_back_a_wrong_template(release, "image.tag=missing")


def test_the_majority_outlives_slow_dns_in_a_network_without_ipv4(release: Release) -> None:
    release.machine.use_only_ipv6()
    release.install()
    with release.keeping_the_majority():
        troubles.restart_with_slow_dns(release)


def test_a_pod_that_crashes_in_a_halted_rollout_keeps_its_settings(release: Release) -> None:
    release.install()
    others = troubles.roll_out_a_wrong_template(release, "config.backup.kep=3")
    release.machine.broken.add("roost-0")
    release.wait_for_ready()
    release.machine.broken.clear()
    wait_until("the same two pods serve again", lambda: release.ready() == others)


def test_no_pod_stops_while_a_dead_machine_still_counts_as_ready(release: Release) -> None:
    release.install()
    dead, drained = release.machine.pod("roost-0"), release.machine.pod("roost-1")
    with release.keeping_the_majority():
        dead.is_frozen = True
        dead.container.stop("KILL")
        release.upgrade("--set=podLabels.new=template")
        release.wait_for_rollout("roost-0 counts as ready")
        release.evict("roost-1")
        wait_until("the evicted pod holds on", lambda: drained.container.log.read_text().count("must not stop") > 5)
        dead.is_frozen = False
        release.wait_for_successor("roost-1", drained.uid)
        release.wait_for_ready(*NAMES)


def test_the_step_from_the_released_chart_is_guarded(release: Release, tmp_path: Path) -> None:
    run("git", "archive", f"--output={tmp_path}/released.tar", "f6eb730:scripts/deploy", cwd=CHECKOUT)
    run("tar", "-xf", "released.tar", cwd=tmp_path)
    Release(tmp_path / "chart", release.machine).install(f"--set=image.tag={VERSION}")
    with release.keeping_the_majority():
        troubles.upgrade_while_a_pod_is_down(release)


def test_only_removed_members_are_scaled_away(release: Release) -> None:
    release.install("--set=replicas=1")
    first = voters(release.machine.pod("roost-0").container)
    release.upgrade("--set=replicas=3", "--wait")
    with pytest.raises(Failed, match="roost-1 still serves"):
        release.upgrade("--set=replicas=1")
    for member in voters(release.machine.pod("roost-0").container) - first:
        release.shell("roost-0", f"roostctl member remove {member} --yes")
    release.wait_for_ready("roost-0")
    release.upgrade("--set=replicas=1", "--wait")
    assert voters(release.machine.pod("roost-0").container) == first
