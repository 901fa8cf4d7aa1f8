//! Tests of the stages of a change, and of what keeps them from losing writes.

use prost::Message;

use super::ChannelWalStep::{Close, Finish, Flush, Hold, Release, Reopen, Switch};
use super::*;
use crate::pb::common::WalName::{self, Kafka, Pulsar, RocksMq, WoodPecker};
use crate::pb::etcd::api::PutRequest;
use crate::pb::msg::MsgPosition;
use crate::pb::store::{self, PChannelState, WalStage, WorkerRole};
use crate::state::cluster::backup;
use crate::state::cluster::worker::{RegisterWorker, SetWorkerPrefix};
use crate::state::data::segment::{SaveCheckpoints, WalPosition};
use crate::state::keyspace::{self, PutKey};
use crate::state::streaming::orphan;
use crate::state::streaming::pchannel::{self, AddPChannels, AssignPChannels, FinishAssignments, MarkUnavailable};
use crate::state::streaming::quarantine;
use crate::state::testing::*;
use crate::state::*;

const ROOT: &str = "by-dev";

/// One streaming node, and one pchannel in Kafka with one shard whose checkpoint is at 10.
struct Cluster {
    world: World,
    node: i64,
    vchannel: String,
}

impl Cluster {
    fn new() -> Self {
        let mut world = World::default();
        world.run(SetWorkerPrefix { root: ROOT.into() });
        world.run(CreateCollection { shards: 1, ..create_collection("", "c") });
        let database = world.view().database("").unwrap().unwrap();
        let vchannel = world.view().collection(database.id, "c").unwrap().unwrap().vchannels.remove(0);
        world.run(RegisterWorker {
            request: vec![1],
            role: WorkerRole::StreamingNode.into(),
            address: "node:1".into(),
            version: "2.6.20".into(),
            hostname: String::new(),
            labels: Default::default(),
            capacity: None,
            ttl_s: 10,
        });
        let node = world.view().workers().unwrap()[0].id;
        let mut cluster = Cluster { world, node, vchannel };
        cluster.add_channel(0);
        cluster.save_recovery(Kafka, 10);
        cluster.open();
        cluster.save_checkpoint(Kafka, 10);
        cluster
    }

    fn add_channel(&mut self, number: u16) {
        let name = pchannel_name(number);
        self.world.run(AddPChannels { names: vec![name.clone()] });
        self.world.run(AssignPChannels { assignments: vec![AssignPChannel { name, term: 1, node: self.node }] });
    }

    fn row(&self) -> store::PChannel {
        self.world.view().pchannel(&pchannel_name(0)).unwrap().unwrap()
    }

    fn open(&mut self) {
        self.world.run(FinishAssignments { accepted: vec![(pchannel_name(0), self.row().term)] });
    }

    fn save_recovery(&mut self, kind: WalName, ts: u64) {
        let key = pchannel::recovery_key(ROOT, &pchannel_name(0));
        let put = PutRequest { key, value: checkpoint_at_start(&[], kind, ts), ..PutRequest::default() };
        self.world.run(PutKey { request: put.encode_to_vec() });
    }

    fn recovery(&self, number: u16) -> (WalName, u64) {
        let view = self.world.view();
        let checkpoint = pchannel::recovery_checkpoint(view.as_ref(), ROOT, &pchannel_name(number)).unwrap().unwrap();
        (checkpoint.message_id.unwrap().wal_name(), checkpoint.time_tick)
    }

    fn save_checkpoint(&mut self, kind: WalName, timestamp: u64) {
        let position = WalPosition { message_id: vec![7], timestamp, wal: kind.into(), ..WalPosition::default() };
        self.world.run(SaveCheckpoints { node: self.node, positions: vec![(self.vchannel.clone(), position)] });
    }

    fn checkpoint(&self) -> MsgPosition {
        self.world.view().segments().checkpoint(&self.vchannel).unwrap().unwrap()
    }

    fn may_watch(&self, seek: &MsgPosition) -> bool {
        may_watch(self.world.view().as_ref(), &self.vchannel, seek).unwrap()
    }

    fn running(&self) -> Option<store::WalChange> {
        running(self.world.view().as_ref()).unwrap()
    }

    fn request(&mut self, target: WalName, is_dry_run: bool) -> u64 {
        match self.world.run(BeginWalCheck { target: target.into(), is_dry_run, accepts_loss: false }) {
            Reply::PChannel(PChannelReply::WalCheckBegun { number }) => number,
            other => panic!("{other:?}"),
        }
    }

    fn is_accepted(&mut self, command: impl Into<Command>) -> bool {
        self.world.run(command) == Reply::PChannel(PChannelReply::WalAdvanced { changed: true })
    }

    fn end_check(&mut self, number: u64, error: &str) -> bool {
        self.is_accepted(AdvanceWalChange { step: WalChangeStep::EndCheck { number, error: error.into() } })
    }

    fn step(&mut self, step: ChannelWalStep) -> bool {
        self.is_accepted(AdvanceChannelWal { pchannel: pchannel_name(0), term: self.row().term, step })
    }

    fn finish(&mut self) -> bool {
        self.is_accepted(AdvanceWalChange { step: WalChangeStep::Finish { needs_backup: true } })
    }

    fn follow(&mut self, source: WalName, target: WalName, end_ts: u64) -> bool {
        let pchannel = pchannel_name(0);
        self.is_accepted(FollowWalChange { pchannel, source: source.into(), target: target.into(), end_ts })
    }

    fn hold(&mut self, target: WalName) {
        let number = self.request(target, false);
        assert!(self.end_check(number, "") && self.step(Flush) && self.step(Hold));
        self.open();
    }

    /// Takes the held channel into the target, after a flush at 20 and the last message at 21.
    fn switch(&mut self) {
        self.save_checkpoint(Kafka, 20);
        self.save_recovery(Kafka, 20);
        assert!(self.step(Close { flushed_ts: 20 }) && self.step(Switch { end_ts: 21 }));
        self.open();
    }
}

#[test]
fn a_switch_moves_all_positions_and_the_end_stores_the_setting() {
    let mut cluster = Cluster::new();
    let before = cluster.checkpoint();
    let term = cluster.row().term;
    cluster.hold(WoodPecker);
    assert!(cluster.row().is_held() && cluster.row().term == term + 1 && !cluster.may_watch(&before));
    cluster.switch();
    let after = cluster.checkpoint();
    assert_eq!((after.wal_name(), after.msg_id.len(), after.timestamp), (WoodPecker, 0, 21));
    assert_eq!((cluster.recovery(0), cluster.row().term), ((WoodPecker, 21), term + 2));
    assert!(cluster.may_watch(&after) && !cluster.may_watch(&before));

    assert!(!cluster.finish(), "no strong read has passed");
    assert!(cluster.step(Finish) && cluster.finish() && cluster.running().is_none());
    let view = cluster.world.view();
    assert_eq!(keyspace::get(view.as_ref(), &setting_key(ROOT)).unwrap().unwrap().value, b"woodpecker");
    assert_eq!(backup::registry(view.as_ref()).unwrap().wanted, 1);
    assert_eq!(
        ["kafka", "woodpecker", "pulsar"].map(|name| is_past(view.as_ref(), name).unwrap()),
        [true, false, false]
    );
    drop(view);
    assert_eq!(cluster.request(WoodPecker, false), 0);
}

#[test]
fn the_old_wal_is_left_only_when_its_writes_and_its_recovery_state_are_saved() {
    let mut cluster = Cluster::new();
    cluster.hold(Pulsar);
    assert!(!cluster.step(Close { flushed_ts: 20 }), "the checkpoint is behind");
    cluster.save_checkpoint(Kafka, 20);
    assert!(cluster.step(Close { flushed_ts: 20 }));
    assert!(!cluster.step(Release), "the WAL may have its last message");
    assert!(!cluster.step(Switch { end_ts: 21 }), "the recovery state is behind");

    // Clients complain of the closed WAL.
    let term = cluster.row().term;
    cluster.world.run(MarkUnavailable { lost: vec![(pchannel_name(0), term)] });
    assert_eq!(cluster.row().state(), PChannelState::Assigned);

    // The next term finds the last message, whose time counts.
    assert!(cluster.step(Reopen) && cluster.follow(Kafka, Pulsar, 21));
    cluster.save_recovery(Kafka, 30);
    assert!(!cluster.step(Switch { end_ts: 31 }), "the node has not opened it");
    cluster.open();
    assert!(!cluster.is_accepted(AdvanceChannelWal { pchannel: pchannel_name(0), term, step: Switch { end_ts: 31 } }));
    assert!(cluster.step(Switch { end_ts: 31 }));
    assert_eq!((cluster.recovery(0), cluster.checkpoint().timestamp), ((Pulsar, 21), 21));
}

#[test]
fn a_release_gives_clients_a_new_term_in_the_old_wal() {
    let mut cluster = Cluster::new();
    cluster.hold(Pulsar);
    let term = cluster.row().term;
    assert!(cluster.step(Release));
    assert_eq!((cluster.row().wal_stage(), cluster.row().term), (WalStage::Idle, term + 1));

    // A request for the old kind ends the change.
    let number = cluster.request(Kafka, false);
    assert!(cluster.end_check(number, "") && cluster.finish());
    assert_eq!(cluster.recovery(0), (Kafka, 10));
}

#[test]
fn late_reports_from_the_old_wal_have_no_effect() {
    let mut cluster = Cluster::new();
    cluster.hold(Pulsar);
    cluster.switch();
    cluster.save_checkpoint(Kafka, 99);
    assert_eq!((cluster.checkpoint().wal_name(), cluster.checkpoint().timestamp), (Pulsar, 21));

    cluster.save_recovery(Kafka, 99);
    let term = cluster.row().term;
    cluster.world.run(MarkUnavailable { lost: vec![(pchannel_name(0), term)] });
    let assignment = AssignPChannel { name: pchannel_name(0), term, node: cluster.node };
    cluster.world.run(AssignPChannels { assignments: vec![assignment] });
    assert_eq!(cluster.recovery(0), (Pulsar, 21));
}

#[test]
fn a_channel_that_is_added_later_begins_in_the_target() {
    let mut cluster = Cluster::new();
    cluster.hold(Pulsar);
    cluster.add_channel(1);
    assert_eq!(cluster.recovery(1), (Pulsar, 0));
}

#[test]
fn only_a_passed_check_begins_a_change() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.request(Kafka, false), 0);
    assert_eq!([cluster.request(Pulsar, true), cluster.request(Pulsar, true)], [1, 1]);
    let other =
        cluster.world.run_rejected(BeginWalCheck { target: WoodPecker.into(), is_dry_run: false, accepts_loss: false });
    assert!(other.to_string().contains("the check of pulsar is still running"), "{other}");
    assert!(cluster.end_check(1, "") && cluster.running().is_none());
    assert_eq!(cluster.request(Pulsar, false), 2);
    assert!(!cluster.end_check(1, "") && cluster.end_check(2, "no broker") && cluster.running().is_none());
    assert!(!cluster.step(Flush));
    for target in [RocksMq.into(), 0, 77] {
        let error = cluster.world.run_rejected(BeginWalCheck { target, is_dry_run: false, accepts_loss: false });
        assert!(error.to_string().contains("the target is woodpecker, kafka or pulsar"), "{error}");
    }
    cluster.add_channel(1);
    let error =
        cluster.world.run_rejected(BeginWalCheck { target: Pulsar.into(), is_dry_run: false, accepts_loss: false });
    assert!(error.to_string().contains("has no recovery checkpoint"), "{error}");
}

#[test]
fn a_replayed_end_of_the_wal_holds_the_channel_for_good() {
    let mut cluster = Cluster::new();
    assert!(!cluster.follow(Kafka, Pulsar, 10), "it precedes the checkpoint");
    assert!(!cluster.follow(Pulsar, WoodPecker, 15) && !cluster.follow(Kafka, WalName::Unknown, 15));
    assert!(cluster.follow(Kafka, WoodPecker, 15) && !cluster.follow(Kafka, WoodPecker, 16));
    assert!(cluster.row().is_held() && !cluster.step(Release));
    assert!(!cluster.running().unwrap().accepts_loss);
    let consent = BeginWalCheck { target: WoodPecker.into(), is_dry_run: false, accepts_loss: true };
    cluster.world.run(consent.clone());
    assert!(!cluster.running().unwrap().accepts_loss, "the cluster is not restored");
    cluster.world.run(PutKey { request: quarantine::end_marker(1 << 20).encode_to_vec() });
    assert!(orphan::may_have_unknown(cluster.world.view().as_ref()).unwrap());
    assert_eq!(cluster.request(WoodPecker, false), 0);
    assert!(!cluster.running().unwrap().accepts_loss, "a repeated request is no consent");
    cluster.world.run(consent);
    assert!(cluster.running().unwrap().accepts_loss);
    cluster.open();
    cluster.switch();
    assert_eq!((cluster.recovery(0), cluster.checkpoint().timestamp), ((WoodPecker, 15), 15));
}

#[test]
fn no_delegator_starts_before_a_restored_channel_is_opened() {
    let mut cluster = Cluster::new();
    let seek = cluster.checkpoint();
    cluster.world.run(MarkUnavailable { lost: vec![(pchannel_name(0), cluster.row().term)] });
    assert!(cluster.may_watch(&seek), "without a restore, a delegator may wait for its channel");
    let ended_ts = (cluster.row().last_assigned_ms + 1) << 18;
    cluster.world.run(PutKey { request: quarantine::end_marker(ended_ts).encode_to_vec() });
    assert!(!cluster.may_watch(&seek));
    let assignment = AssignPChannel { name: pchannel_name(0), term: cluster.row().term, node: cluster.node };
    cluster.world.run(AssignPChannels { assignments: vec![assignment] });
    assert!(!cluster.may_watch(&seek), "the node is replaying it");
    cluster.open();
    assert!(cluster.may_watch(&seek));
}
