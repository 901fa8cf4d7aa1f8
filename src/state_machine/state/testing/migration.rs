//! Test helpers that import Milvus metadata into a `World`, as `roostctl` and the leader do.

use prost::Message;

use super::World;
use crate::error::Rejection;
use crate::pb::migration::record::Subject;
use crate::pb::migration::{AccessRecord, Batch, Counters, Record, access_record};
use crate::state::access::{AccessCommand, CreateRoot};
use crate::state::cluster::migration::{AddBatch, BeginMigration, MigrationDigest};
use crate::state::cluster::migration::{FinishMigration, VerifyMigration};
use crate::state::{Command, MigrationCommand, check};

/// Small, so that even small tests have several batches.
const RECORDS_PER_BATCH: usize = 16;

/// The commands of one import.
pub struct PreparedImport {
    pub begin: BeginMigration,
    pub batches: Vec<AddBatch>,
}

impl PreparedImport {
    pub fn new(root: &str, records: Vec<Subject>) -> Self {
        let records: Vec<_> = records.into_iter().map(|subject| Record { subject: Some(subject) }).collect();
        let encoded = |records: &[Record]| Batch { records: records.to_vec() }.encode_to_vec();
        PreparedImport::from_batches(root, records.chunks(RECORDS_PER_BATCH).map(encoded).collect())
    }

    pub fn from_batches(root: &str, batches: Vec<Vec<u8>>) -> Self {
        let digest = batches.iter().fold(MigrationDigest::default(), |digest, batch| digest.chain(batch));
        let begin =
            BeginMigration { digest, batches: batches.len() as u64, root: root.into(), description: "a test".into() };
        let batches = (0..).zip(batches).map(|(number, batch)| AddBatch { digest, number, batch }).collect();
        PreparedImport { begin, batches }
    }

    /// Returns the commands up to the verification.
    pub fn commands(&self) -> Vec<MigrationCommand> {
        let mut commands = vec![MigrationCommand::Begin(self.begin.clone())];
        commands.extend(self.batches.iter().cloned().map(MigrationCommand::Add));
        commands.push(MigrationCommand::Verify(VerifyMigration { digest: self.begin.digest }));
        commands
    }
}

pub fn run(world: &mut World, command: MigrationCommand) -> Result<(), Rejection> {
    world.run(Command::Migration(command)).into_result().map(drop)
}

/// Runs a whole import. Fails with the first rejection, or with the findings of the verification. If the records have
/// no counters, those of a new cluster are added.
pub fn import(world: &mut World, root: &str, mut records: Vec<Subject>) -> Result<(), Rejection> {
    if !records.iter().any(|record| matches!(record, Subject::Counters(_))) {
        records.insert(0, Subject::Counters(Counters::default()));
    }
    if let Some(password_hash) = records.iter().find_map(kept_password_hash) {
        // Every running cluster has root. One that exists keeps its password.
        world.run(Command::Access(AccessCommand::CreateRoot(CreateRoot { password_hash, grants: Vec::new() })));
    }
    let prepared = PreparedImport::new(root, records);
    prepared.commands().into_iter().try_for_each(|command| run(world, command))?;
    let findings = check::run(&world.tables, &|| false).unwrap().findings;
    if !findings.is_empty() {
        return Err(Rejection::invalid(format!("the verification has findings: {findings:?}")));
    }
    run(world, MigrationCommand::Finish(FinishMigration { digest: prepared.begin.digest }))
}

fn kept_password_hash(record: &Subject) -> Option<String> {
    let Subject::Access(AccessRecord { kind: Some(access_record::Kind::User(user)) }) = record else { return None };
    user.keeps_password.then(|| user.password_hash.clone())
}
