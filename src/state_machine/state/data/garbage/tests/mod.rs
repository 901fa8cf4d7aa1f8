//! Shared fixtures and command builders for the garbage collection tests.

mod origins;
mod pauses;
mod records;
mod releases;
mod runs;

use roost_machine::kv::Txn;

use super::*;
use crate::state::testing::*;
use crate::state::{Command, Reply};

const HOUR_MS: u64 = 3_600_000;
const SCHEDULE: GcSchedule = GcSchedule { interval_ms: HOUR_MS, scan_interval_ms: 3 * HOUR_MS };
/// Ids are time-based only if the clock is far from zero.
const TODAY_MS: u64 = 1_800_000_000_000;

impl World {
    fn apply_gc_at(&mut self, at_ms: u64, command: GarbageCommand) -> GarbageReply {
        match self.run_at(at_ms, None, Command::Garbage(command)) {
            Reply::Garbage(reply) => reply,
            reply => panic!("{reply:?}"),
        }
    }

    fn apply_gc(&mut self, command: GarbageCommand) -> GarbageReply {
        self.apply_gc_at(START_MS, command)
    }

    fn begin_run_at(&mut self, at_ms: u64) -> Option<i64> {
        match self.apply_gc_at(at_ms, GarbageCommand::Begin(SCHEDULE)) {
            GarbageReply::Begun { run } => run,
            reply => panic!("{reply:?}"),
        }
    }

    fn request_run(&mut self, dry: bool) -> i64 {
        let GarbageReply::Requested { run } = self.apply_gc(GarbageCommand::Request(RequestGc { dry })) else {
            panic!("not asked")
        };
        run
    }

    fn garbage(&self) -> GarbageView<'_> {
        GarbageView::new(&self.tables)
    }

    fn write(&mut self, write: impl FnOnce(&mut Txn<'_>)) {
        let mut txn = Txn::new(&self.tables);
        write(&mut txn);
        let rows = txn.into_rows();
        self.tables.commit(rows);
    }
}

fn world() -> (World, store::Collection) {
    let mut world = World::default();
    let Reply::CollectionCreated { collection_id, .. } =
        world.run(Command::CreateCollection(create_collection("", "c")))
    else {
        panic!("not created");
    };
    let collection = world.view().collection_by_id(collection_id).unwrap().unwrap();
    assert_eq!(world.begin_run_at(START_MS), None);
    (world, collection)
}

fn pause(collection_id: i64, ticket: &str, for_ms: u64) -> GarbageCommand {
    GarbageCommand::Pause(PauseGc { collection_id, ticket: ticket.into(), for_ms })
}

fn resume(collection_id: i64, ticket: &str) -> GarbageCommand {
    GarbageCommand::Resume(ResumeGc { collection_id, ticket: ticket.into() })
}

fn step(run: i64, collections: &[i64]) -> GarbageCommand {
    GarbageCommand::Step(GcStep { run, progress: GcProgress::default(), collections: collections.to_vec() })
}

fn end(run: i64) -> GarbageCommand {
    GarbageCommand::End(EndGc { run, progress: GcProgress::default() })
}
