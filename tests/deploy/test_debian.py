"""Installs the .deb on clean machines with the manual's commands."""

from pathlib import Path

import pytest
from cluster import check_login_of_milvus, check_tls_between_nodes, wait_for_three_voters
from containers import Container, Network
from machines import boot
from programs import Failed, from_manual, wait_until

pytestmark = pytest.mark.long


def install(name: str, network: Network, deb: Path) -> Container:
    machine = boot(name, network, deb.parent)
    machine.shell(f"apt install ./{deb.name}")
    # Unoptimised builds need larger stacks.
    machine.shell("echo RUST_MIN_STACK=16777216 >/etc/default/roost")
    return machine


def service(machine: Container, key: str) -> str:
    return machine.shell(f"systemctl show --value --property={key} roost")


@pytest.fixture
def single(network: Network, deb: Path) -> Container:
    machine = install("roost-1", network, deb)
    machine.shell(from_manual("sed -i").replace(", roost-2, roost-3", ""))
    machine.shell(from_manual("systemctl enable --now roost"))
    wait_until("the node serves", lambda: machine.shell("roostctl cluster health"))
    return machine


def test_three_machines_form_a_cluster(network: Network, deb: Path) -> None:
    machines = [install(f"roost-{number}", network, deb) for number in (1, 2, 3)]
    first, *others = machines
    secrets = [machine.shell("cat /etc/roost/secret /etc/roost/*-password") for machine in machines]
    assert len(set(" ".join(secrets).split())) == 9
    assert (service(first, "ActiveState"), service(first, "UnitFileState")) == ("inactive", "disabled")
    # A premature start must not leave a single-node cluster behind.
    with pytest.raises(Failed):
        first.shell("systemctl start roost")
    assert (service(first, "ExecMainStatus"), service(first, "SubState")) == ("2", "failed")
    wait_until("the log names the cause", lambda: "cluster.join" in first.shell("journalctl -u roost"))

    first.shell(from_manual("sed -i"))
    first.shell("tar -C /etc -c roost >/mnt/settings")
    for machine in others:
        machine.shell("tar -C /etc -x </mnt/settings")
    for machine in machines:
        machine.shell(from_manual("systemctl enable --now roost"))
    wait_for_three_voters(first)
    for machine in machines:
        machine.shell(from_manual("systemctl restart roost", "maintenance.md"))
    check_login_of_milvus(others[0], first.shell("cat /etc/roost/milvus-password"))
    check_tls_between_nodes(others[0])


def test_the_service_is_confined(single: Container) -> None:
    assert single.shell("systemd-analyze verify --man=no roost.service 2>&1") == ""
    pid = service(single, "MainPID")
    status = single.shell(f"cat /proc/{pid}/status").splitlines()
    assert {"NoNewPrivs:\t1", "Seccomp:\t2", "CapBnd:\t0000000000000000"} <= set(status)
    with pytest.raises(Failed, match="Read-only file system"):
        single.shell(f"touch /proc/{pid}/root/var/lib/new")
    assert single.shell("find /etc/roost /var/lib/roost -perm /o=rwx") == ""
    assert single.shell("stat -c %U /var/lib/roost/db") == "roost"
    assert "true" in single.shell("roostctl config show security.authorization_enabled")


def test_the_service_reloads_and_returns_after_a_crash(single: Container) -> None:
    pid = service(single, "MainPID")
    single.shell("echo 'limits: { max_partitions: many }' >>/etc/roost/roost.yaml")
    with pytest.raises(Failed):
        single.shell("systemctl reload roost")
    single.shell("sed -i 's/: many/: 777/' /etc/roost/roost.yaml; systemctl reload roost")
    wait_until("the setting applies", lambda: "777" in single.shell("roostctl config show limits.max_partitions"))
    assert service(single, "MainPID") == pid
    single.shell("systemctl kill --signal=KILL roost")
    wait_until("it is restarted", lambda: service(single, "NRestarts") == "1")
    wait_until("it serves again", lambda: single.shell("roostctl cluster health"))


def test_an_upgrade_keeps_all_and_a_purge_keeps_the_data(single: Container, deb: Path) -> None:
    settings, pid = single.shell("cat /etc/roost/*"), service(single, "MainPID")
    assert "was not restarted" in single.shell(f"dpkg --install {deb.name}")
    assert service(single, "MainPID") == pid
    single.shell(f"apt remove --yes roost; test ! -e /proc/{pid}")
    assert single.shell("cat /etc/roost/*") == settings
    single.shell("apt purge --yes roost; test -d /var/lib/roost/db")
    assert single.shell("find /etc /usr /var/lib -name '*roost*'").split() == ["/etc/default/roost", "/var/lib/roost"]
