//! Imports records into a world, as `roostctl` and the leader do.

use prost::Message;

use super::World;
use crate::error::Rejection;
use crate::pb::migration::record::Subject;
use crate::pb::migration::{Batch, Counters, Record};
use crate::state::migration::{Add, Begin, Digest};
use crate::state::{Command, MigrationCommand, check};

/// Few, so that small tests have several batches.
const RECORDS_PER_BATCH: usize = 16;

/// The commands of one import.
pub struct Prepared {
    pub begin: Begin,
    pub batches: Vec<Add>,
}

impl Prepared {
    pub fn new(root: &str, records: Vec<Subject>) -> Self {
        let records: Vec<_> = records.into_iter().map(|subject| Record { subject: Some(subject) }).collect();
        let encoded = |records: &[Record]| Batch { records: records.to_vec() }.encode_to_vec();
        Prepared::of_batches(root, records.chunks(RECORDS_PER_BATCH).map(encoded).collect())
    }

    pub fn of_batches(root: &str, batches: Vec<Vec<u8>>) -> Self {
        let digest = batches.iter().fold(Digest::default(), |digest, batch| digest.with(batch));
        let begin = Begin { digest, batches: batches.len() as u64, root: root.into(), description: "a test".into() };
        let batches = (0..).zip(batches).map(|(number, batch)| Add { digest, number, batch }).collect();
        Prepared { begin, batches }
    }

    /// Returns the commands up to the verification.
    pub fn commands(&self) -> Vec<MigrationCommand> {
        let mut commands = vec![MigrationCommand::Begin(self.begin.clone())];
        commands.extend(self.batches.iter().cloned().map(MigrationCommand::Add));
        commands.push(MigrationCommand::Verify { digest: self.begin.digest });
        commands
    }
}

pub fn run(world: &mut World, command: MigrationCommand) -> Result<(), Rejection> {
    world.run(Command::Migration(command)).into_result().map(drop)
}

/// Runs a whole import. Returns the first refusal, or the findings of the verification. Records without counters get
/// those of a new cluster.
pub fn import(world: &mut World, root: &str, mut records: Vec<Subject>) -> Result<(), Rejection> {
    if !records.iter().any(|record| matches!(record, Subject::Counters(_))) {
        records.insert(0, Subject::Counters(Counters::default()));
    }
    let prepared = Prepared::new(root, records);
    prepared.commands().into_iter().try_for_each(|command| run(world, command))?;
    let findings = check::run(&world.tables, &|| false).unwrap().findings;
    if !findings.is_empty() {
        return Err(Rejection::invalid(format!("the verification has findings: {findings:?}")));
    }
    run(world, MigrationCommand::Finish { digest: prepared.begin.digest })
}
