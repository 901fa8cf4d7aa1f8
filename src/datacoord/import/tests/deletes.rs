//! L0 imports and two-phase imports are mutually exclusive.

use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::state::data::import::{AbortImport, SubmitImportInTwoPhases};
use roost_state_machine::state::engine::tables::COLLECTIONS;

use super::super::deletes::check;
use super::*;

const L0_IMPORT: (&str, &str) = ("l0_import", "true");
const TWO_PHASE: (&str, &str) = ("auto_commit", "false");
const BACKUP: (&str, &str) = ("backup", "true");

impl Fixture {
    fn accepts(&self, options: &[(&str, &str)]) -> bool {
        let pair = |(key, value): &(&str, &str)| KeyValuePair { key: (*key).into(), value: (*value).into() };
        let options: Vec<KeyValuePair> = options.iter().map(pair).collect();
        check(&self.raft.view().unwrap(), self.collection.id, &options).is_ok()
    }
}

#[tokio::test]
async fn l0_import_is_rejected_unless_the_two_phase_job_failed() {
    let solo = fixture().await;
    let register = RegisterWorker {
        request: vec![1],
        role: WorkerRole::DataNode.into(),
        address: "node:1".into(),
        version: "3.0.0".into(),
        hostname: String::new(),
        labels: Default::default(),
        capacity: None,
        ttl_s: 60,
    };
    solo.run(Command::Worker(WorkerCommand::Register(register))).await;
    assert!(solo.accepts(&[L0_IMPORT]) && !solo.accepts(&[L0_IMPORT, TWO_PHASE]));
    let rows = Box::new(submit(&solo.collection, &[solo.partition]));
    let submitted =
        solo.run(Command::Import(ImportCommand::SubmitInTwoPhases(SubmitImportInTwoPhases { import: rows }))).await;
    let Reply::Import(ImportReply::Submitted { job }) = submitted else { panic!("{submitted:?}") };
    assert!(!solo.accepts(&[L0_IMPORT]) && solo.accepts(&[BACKUP, TWO_PHASE]));
    solo.run(Command::Import(ImportCommand::Abort(AbortImport { job }))).await;
    assert!(solo.accepts(&[L0_IMPORT]));
}

#[tokio::test]
async fn two_phase_backup_is_rejected_after_l0_import() {
    let solo = fixture().await;
    solo.submit_with(SubmitImport { is_l0: true, ..submit(&solo.collection, &[solo.partition]) }).await;
    assert!(!solo.accepts(&[BACKUP, TWO_PHASE]));
    assert!(solo.accepts(&[BACKUP]) && solo.accepts(&[TWO_PHASE]));
}

#[tokio::test]
async fn a_collection_remembers_its_imports_without_their_jobs() {
    let solo = fixture().await;
    for has_l0_import in [false, true] {
        let row = store::Collection { has_l0_import, has_two_phase_import: !has_l0_import, ..solo.collection.clone() };
        solo.raft.write(|txn| {
            COLLECTIONS.put(txn, &row.id, &row);
            Vec::new()
        });
        assert_eq!(solo.accepts(&[L0_IMPORT]), has_l0_import);
        assert_eq!(solo.accepts(&[BACKUP, TWO_PHASE]), !has_l0_import);
    }
}
