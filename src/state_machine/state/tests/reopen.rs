//! Tests of restored collections whose WALs have changes from after the backup.

use roost_machine::kv::Txn;

use crate::pb::common::SegmentState;
use crate::pb::etcd::api::PutRequest;
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::cluster::backup::{self, BackupCommand};
use crate::state::cluster::backup::{BeginBackup, RecordCuts};
use crate::state::data::segment;
use crate::state::engine::tables::TSO_BOUND;
use crate::state::reopen::{self, ReopenCollection, Repair};
use crate::state::streaming::quarantine;
use crate::state::streaming::replayed_drop::{self, WalChange};
use crate::state::testing::segments::{flushed, write};
use crate::state::testing::*;
use crate::state::*;

const CUT: u64 = TS + 100;

struct Fixture {
    world: World,
    old: store::Collection,
}

impl Fixture {
    /// A collection with two shards and an alias, during a backup that has flushed it.
    fn new() -> Self {
        let mut world = World::default();
        world.run(Command::CreateCollection(CreateCollection { shards: 2, ..create_collection("", "books") }));
        world.run(create_alias("", "shelf", "books"));
        let old = world.view().collection(DEFAULT_DATABASE_ID, "books").unwrap().unwrap();
        let mut fixture = Fixture { world, old: old.clone() };
        fixture.edit(|txn| {
            TSO_BOUND.put(txn, &(), &store::TsoBound { bound_ms: physical_ms(TS) + 3000 });
            for channel_name in old.vchannels.clone() {
                segment::init_checkpoint(txn, &MsgPosition { channel_name, ..position(CUT) }).unwrap();
            }
        });
        fixture.run(BackupCommand::Begin(BeginBackup { series: 1 }));
        fixture.run(BackupCommand::RecordCuts(RecordCuts {
            cuts: old.vchannels.into_iter().map(|vchannel| (vchannel, CUT)).collect(),
        }));
        fixture
    }

    fn edit(&mut self, change: impl FnOnce(&mut Txn<'_>)) {
        let mut txn = Txn::new(&self.world.tables);
        change(&mut txn);
        let rows = txn.into_rows();
        self.world.tables.commit(rows);
    }

    fn run(&mut self, command: BackupCommand) {
        let reply = self.world.run(Command::Backup(command));
        assert!(matches!(reply, Reply::Backup(_)), "{reply:?}");
    }

    fn put_segment(&mut self, id: i64, state: SegmentState, begin_ts: u64) {
        let (row, files) = flushed(id, &self.old, 10);
        let row = store::Segment { state: state.into(), start_position: Some(position(begin_ts)), ..row };
        self.edit(|txn| drop(write(txn, &row, &files)));
    }

    fn restore(&mut self) {
        self.edit(|txn| {
            backup::inherit(txn).unwrap();
            let restored: PutRequest = quarantine::end_marker(TS);
            keyspace::put_all(txn, &mut Vec::new(), 0, vec![restored]).unwrap();
        });
    }

    fn replay(&mut self, shard: usize, change: WalChange) {
        let vchannel = &self.old.vchannels[shard];
        assert!(replayed_drop::is_undone(&self.world.tables, vchannel, change).unwrap());
        let command = replayed_drop::record_command(&self.world.tables, vchannel, change).unwrap();
        command.map(|command| self.world.run(command));
    }

    fn plan(&self) -> Repair {
        reopen::plan(&self.world.tables, &self.old).unwrap()
    }

    fn reopen(&mut self) -> store::Collection {
        self.run(BackupCommand::Reopen(ReopenCollection { collection_id: self.old.id, ts: CUT + 1000 }));
        assert_eq!(replayed_drop::closed_collections(&self.world.tables).unwrap(), []);
        assert_eq!(check::run(&self.world.tables, &|| false).unwrap().findings, []);
        self.world.view().collection(DEFAULT_DATABASE_ID, "shelf").unwrap().unwrap()
    }
}

fn position(timestamp: u64) -> MsgPosition {
    MsgPosition { msg_id: vec![1], timestamp, ..MsgPosition::default() }
}

#[test]
fn a_dropped_collection_gets_new_channels_with_exactly_the_writes_before_the_cut() {
    let mut fixture = Fixture::new();
    fixture.put_segment(5001, SegmentState::Flushed, CUT - 1);
    fixture.put_segment(5002, SegmentState::Flushed, CUT + 1);
    fixture.put_segment(5003, SegmentState::Growing, CUT + 2);
    fixture.restore();
    fixture.replay(0, WalChange::DropCollection);
    assert!(matches!(fixture.plan(), Repair::Manual(_)), "the open shard may have buffered writes");
    fixture.replay(1, WalChange::DropCollection);

    let row = fixture.reopen();
    assert!(fixture.old.vchannels.iter().all(|vchannel| row.has_retired(vchannel)));
    let mut live = fixture.world.view().segments().by_collection(row.id, None).unwrap();
    live.retain(|segment| segment.state() != SegmentState::Dropped);
    assert_eq!(Vec::from_iter(live.iter().map(|live| (live.id, &live.vchannel))), [(5001, &row.vchannels[0])]);
}

#[test]
fn the_cut_of_an_earlier_backup_is_not_used() {
    let mut fixture = Fixture::new();
    fixture.run(BackupCommand::Begin(BeginBackup { series: 1 }));
    fixture.restore();
    for shard in 0..2 {
        fixture.replay(shard, WalChange::DropCollection);
    }
    assert_eq!(fixture.plan(), Repair::Manual("the backup has not flushed it"));
    let command = BackupCommand::Reopen(ReopenCollection { collection_id: fixture.old.id, ts: CUT });
    fixture.world.run_rejected(Command::Backup(command));
}

#[test]
fn the_restored_schema_gets_a_version_above_the_undone_ones() {
    let mut fixture = Fixture::new();
    fixture.restore();
    for version in [10, 9] {
        fixture.replay(0, WalChange::Schema { version });
    }
    let row = fixture.reopen();
    let schema = row.decoded_schema().unwrap();
    assert_eq!((row.schema_version, schema.version), (11, 11));
    assert_eq!((schema.fields, &row.vchannels), (fixture.old.decoded_schema().unwrap().fields, &fixture.old.vchannels));
    let again = WalChange::Schema { version: 10 };
    assert!(!replayed_drop::is_undone(&fixture.world.tables, &row.vchannels[0], again).unwrap());
}
