//! Replays recorded Raft logs of random commands, including rejected ones, for each released apply version. The entries
//! are stored as bytes, so later changes to the test commands or the random generator do not affect them.

use std::path::{Path, PathBuf};

use roost_machine::StateHash;
use roost_machine::kv::{RowMap, Txn};
use roost_machine::machine::{ApplyContext, Machine};
use serde::{Deserialize, Serialize};

use crate::state::engine::{codec, wording};
use crate::state::testing::World;
use crate::state::upgrade::OLDEST_REPLAYED_VERSION;
use crate::state::{Entry, Reply, Roost};

/// The state hash after each version's Raft log. Existing lines must never change.
const RELEASED_HASHES: [(u32, &str); 5] = [
    (8, "8c28391aea5e30f9cae46e05fe2b34b8df468bb490eefaf3dd67f7c40cb478c9"),
    (9, "b59be1e9a86ad067bcf80e1f582018dffd71541a4e10886638cbc1267d8119f7"),
    (10, "9f89896d94357ee5d46e7ad52a893c7396727068c202c6ebb397a87aa2d90014"),
    (11, "1cbd20f0d5586011109262f55efd86c2f0ea991ca35842b0f1fbe4ad2fa912d7"),
    (12, "a33aac59d9ecf4d02d39c7330eedf5033396e949111a6a14a2221a875ed7e788"),
];

#[derive(Serialize, Deserialize)]
pub struct RecordedEntry {
    entry: Vec<u8>,
    /// Identifies the first diverging entry, even if its rows are deleted later in the Raft log.
    digest: [u8; 4],
}

/// What an entry does to a world.
pub struct EntryEffect {
    pub reply: Reply,
    pub meets_broken_invariant: bool,
    recorded: RecordedEntry,
    rows: RowMap,
}

impl EntryEffect {
    /// Executes the entry, and leaves the world as it is.
    pub fn execute(world: &World, entry: Vec<u8>) -> Self {
        let context = ApplyContext { index: world.index + 1, term: 1, leader: 1, apply_version: world.apply_version };
        let mut txn = Txn::new(&world.tables);
        let reply = Roost.apply(&context, &entry, &mut txn, &mut Vec::new()).unwrap();
        let meets_broken_invariant = txn.is_suspect();
        // This size decides how many commands of a batched entry are executed.
        let counted = txn.bytes() + Roost.counted_bytes(world.apply_version, &reply);
        let rows = txn.into_rows();
        let recorded = RecordedEntry { entry, digest: digest(counted, rows.clone()) };
        EntryEffect { reply: Reply::decode(&reply).unwrap(), meets_broken_invariant, recorded, rows }
    }

    pub fn commit(self, world: &mut World) -> RecordedEntry {
        world.index += 1;
        world.tables.commit(self.rows);
        self.recorded
    }
}

fn digest(counted: usize, rows: RowMap) -> [u8; 4] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&codec::encode(&counted).unwrap());
    for (space, key, value) in rows.into_ops().filter(|(space, key, _)| wording::to_row_key(*space, key).is_none()) {
        hasher.update(&codec::encode(&(space.0, key, value)).unwrap());
    }
    *hasher.finalize().as_bytes().first_chunk().unwrap()
}

pub fn state_hash(world: &World) -> StateHash {
    let mut hash = StateHash::default();
    for (space, key, value) in world.every_row().iter() {
        hash.add(*space, key, value);
    }
    hash
}

pub fn log_path(apply_version: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("state/tests/released_logs/{apply_version}.log"))
}

fn replay(apply_version: u32) -> World {
    let log: Vec<RecordedEntry> = codec::decode(&std::fs::read(log_path(apply_version)).unwrap()).unwrap();
    let mut world = World { apply_version, ..World::default() };
    for RecordedEntry { entry, digest } in log {
        let effect = EntryEffect::execute(&world, entry);
        assert!(
            effect.recorded.digest == digest,
            "version {apply_version} is released, but its entry {} has another result now:\n{}\n{:?}",
            world.index + 1,
            Entry::decode(&effect.recorded.entry).unwrap(),
            effect.reply,
        );
        effect.commit(&mut world);
    }
    world
}

#[test]
fn each_released_log_leads_to_its_hash() {
    for (apply_version, hash) in RELEASED_HASHES {
        assert_eq!(state_hash(&replay(apply_version)).to_string(), hash, "version {apply_version}");
    }
}

#[test]
fn every_version_before_the_newest_has_a_log() {
    let recorded = RELEASED_HASHES.map(|(apply_version, _)| apply_version);
    let mut released = OLDEST_REPLAYED_VERSION..Roost::APPLY_VERSION;
    assert!(released.all(|version| recorded.contains(&version)), "see all_subjects/recording.rs");
}
