//! Old entries are replayed by their own apply version, and nothing is proposed below the oldest served one.

use std::io;
use std::time::Duration;

use roost_raft::error::ProposeError;
use roost_raft::host::HostConfig;
use roost_raft::kv::{Read, Space, Txn};
use roost_raft::machine::{ApplyContext, Machine};
use roost_raft::storage::marker::DiskMarker;
use tokio::time::{Instant, sleep};

use super::harness::{Disk, SimulatedCluster, SimulatedHost, eventually, run_machine};
use crate::cluster::harness::proposal;
use crate::support::{Op, segments};

/// Stores the apply version of each command, with the command as the key.
#[derive(Clone, Copy)]
struct Release<const REPLAYED: u32, const SERVED: u32, const NEWEST: u32>;

const CURRENT: Release<8, 12, 13> = Release;
/// Much longer than a raise of the version takes.
const IDLE_TIME: Duration = Duration::from_secs(20);

impl<const REPLAYED: u32, const SERVED: u32, const NEWEST: u32> Machine for Release<REPLAYED, SERVED, NEWEST> {
    type Event = ();

    const APPLY_VERSION: u32 = NEWEST;
    const OLDEST_REPLAYED_VERSION: u32 = REPLAYED;
    const OLDEST_SERVED_VERSION: u32 = SERVED;
    const LOG_FILES_VERSION: u32 = 13;

    fn apply(&self, context: &ApplyContext, command: &[u8], txn: &mut Txn<'_>, _: &mut Vec<()>) -> io::Result<Vec<u8>> {
        txn.put(Space::STATE, command, context.apply_version.to_be_bytes());
        Ok(Vec::new())
    }

    fn is_founding_command(&self, command: &[u8]) -> bool {
        *command == *put("founding").encode()
    }

    fn describe(&self, _command: &[u8]) -> String {
        String::new()
    }

    fn on_restore(&self, _view: &dyn Read) -> io::Result<()> {
        Ok(())
    }
}

fn put(key: &str) -> Op {
    Op::put(key, "")
}

fn version<M: Machine>(host: &SimulatedHost<M>) -> u32 {
    host.status().unwrap().apply_version
}

/// Returns the version by which this node has executed the command.
async fn executed_by<M: Machine>(host: &SimulatedHost<M>, key: &str) -> u32 {
    host.read_barrier(Instant::now() + IDLE_TIME).await.unwrap();
    let stored = host.view().unwrap().get(Space::STATE, &put(key).encode()).unwrap().unwrap();
    u32::from_be_bytes(stored.try_into().unwrap())
}

/// Returns the disks of a cluster of this release that lost power just after it had committed the command.
fn disks_with_tail<M: Machine + Copy>(release: M, nodes: usize, key: &'static str) -> Vec<Disk> {
    let disks: Vec<Disk> = (0..nodes).map(|_| Disk::new()).collect();
    let write = async move |cluster: SimulatedCluster<M>| {
        sleep(IDLE_TIME).await;
        cluster.leader().await.commit(proposal(&put(key))).await.unwrap();
    };
    run_machine(release, disks.clone(), no_tuning, write);
    for disk in &disks {
        disk.engine.lose_unsynced();
        assert_eq!(disk.engine.get(Space::STATE, &put(key).encode()).unwrap(), None, "the entry is not applied");
    }
    disks
}

fn no_tuning(_: &mut HostConfig) {}

#[test]
fn a_majority_replays_the_tail_and_serves_but_the_newest_version_waits_for_all() {
    run_machine(CURRENT, disks_with_tail(Release::<8, 9, 9>, 3, "tail"), no_tuning, async |cluster| {
        cluster.network.isolate(3);
        let leader = cluster.leader().await;
        leader.wait_for_served_version().await;
        sleep(IDLE_TIME).await;
        leader.propose(proposal(&put("later"))).await.unwrap();
        cluster.network.heal(3);
        for host in cluster.hosts.values() {
            eventually(async || (version(host) == 13).then_some(())).await;
            assert_eq!(executed_by(host, "tail").await, 9);
            assert_eq!(executed_by(host, "later").await, 12);
        }
    });
}

#[test]
fn a_disk_converts_only_once_a_rollback_is_ruled_out() {
    let disks: Vec<Disk> = (0..3).map(|_| Disk::new()).collect();
    let write_and_look = |tune: fn(&mut HostConfig), key: &'static str| {
        run_machine(CURRENT, disks.clone(), tune, async move |cluster| {
            sleep(IDLE_TIME).await;
            cluster.leader().await.propose(proposal(&put(key))).await.unwrap();
            for host in cluster.hosts.values() {
                assert_eq!(executed_by(host, "held").await, 12);
            }
        });
        let look = |disk: &Disk| {
            disk.engine.lose_unsynced();
            (DiskMarker::read(&disk.engine).unwrap().unwrap().format, !segments(disk.dir.path()).is_empty())
        };
        disks.iter().map(look).collect::<Vec<_>>()
    };
    let one_holds = |config: &mut HostConfig| config.apply_version_max = (config.node_id == 2).then_some(12);
    assert_eq!(write_and_look(one_holds, "held"), [(1, false); 3]);
    assert_eq!(write_and_look(no_tuning, "converted"), [(2, true); 3]);
    assert_eq!(write_and_look(no_tuning, "restarted"), [(2, true); 3]);
}

#[test]
fn an_upgraded_minority_neither_raises_the_version_nor_keeps_the_leadership() {
    let only_first_is_upgraded = |config: &mut HostConfig| config.apply_version_max = (config.node_id > 1).then_some(9);
    run_machine(CURRENT, disks_with_tail(Release::<8, 9, 9>, 3, "tail"), only_first_is_upgraded, async |cluster| {
        let upgraded = &cluster.hosts[&1];
        eventually(async || {
            let leader = cluster.leader().await;
            // A transfer is refused until the node has caught up.
            leader.start_transfer(Some(1)).await.ok()
        })
        .await;
        sleep(IDLE_TIME).await;
        assert_eq!(version(upgraded), 9);
        assert_ne!(cluster.leader().await.node_id(), 1);
        let refused = cluster.leader().await.propose(proposal(&put("later"))).await;
        assert_eq!(refused, Err(ProposeError::NotLeader { leader: None }));
    });
}

#[test]
fn a_new_cluster_begins_at_the_highest_version_of_all_founders() {
    let first_version = |tune: fn(&mut HostConfig)| {
        run_machine(CURRENT, vec![Disk::new(), Disk::new(), Disk::new()], tune, async |cluster| {
            eventually(async || cluster.leader().await.propose(proposal(&put("first"))).await.ok()).await;
            executed_by(&cluster.hosts[&1], "first").await
        })
    };
    assert_eq!(first_version(no_tuning), 13);
    assert_eq!(first_version(|config| config.apply_version_max = (config.node_id == 3).then_some(12)), 12);
}

#[test]
fn a_founding_command_is_executed_by_the_oldest_replayed_version() {
    run_machine(CURRENT, disks_with_tail(Release::<1, 1, 1>, 1, "founding"), no_tuning, async |cluster| {
        assert_eq!(executed_by(&cluster.hosts[&1], "founding").await, 8);
        cluster.hosts[&1].wait_for_served_version().await;
    });
}

#[test]
fn a_node_stops_at_any_other_command_below_the_oldest_replayed_version() {
    let tails = [
        (disks_with_tail(Release::<1, 1, 1>, 1, "other"), "other"),
        (disks_with_tail(Release::<1, 7, 7>, 1, "founding"), "founding"),
    ];
    for (disks, key) in tails {
        run_machine(CURRENT, disks, no_tuning, async move |cluster| {
            let host = &cluster.hosts[&1];
            let reason = eventually(async || host.failure().borrow().clone()).await;
            assert!(reason.contains("this binary replays only from 8"), "{reason}");
            assert_eq!(host.view().unwrap().get(Space::STATE, &put(key).encode()).unwrap(), None);
        });
    }
}
