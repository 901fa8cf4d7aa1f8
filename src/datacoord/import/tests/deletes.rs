//! Imports of deletes and imports in two phases exclude each other.

use roost_core::pb::common::KeyValuePair;

use super::super::deletes::check;
use super::*;

const DELETES: (&str, &str) = ("l0_import", "true");
const TWO_PHASES: (&str, &str) = ("auto_commit", "false");
const BACKUP: (&str, &str) = ("backup", "true");

impl Solo {
    fn accepts(&self, options: &[(&str, &str)]) -> bool {
        let pair = |(key, value): &(&str, &str)| KeyValuePair { key: (*key).into(), value: (*value).into() };
        let options: Vec<KeyValuePair> = options.iter().map(pair).collect();
        check(&self.replica.view().unwrap(), self.collection.id, &options).is_ok()
    }
}

#[tokio::test]
async fn deletes_are_refused_beside_a_job_in_two_phases_that_has_not_failed() {
    let solo = solo().await;
    solo.replica.raise_apply_version(10);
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
    assert!(solo.accepts(&[DELETES]) && !solo.accepts(&[DELETES, TWO_PHASES]));
    let rows = Box::new(submit(&solo.collection, &[solo.partition]));
    let submitted = solo.run(Command::Import(ImportCommand::SubmitInTwoPhases(rows))).await;
    let Reply::Import(ImportReply::Submitted { job }) = submitted else { panic!("{submitted:?}") };
    assert!(!solo.accepts(&[DELETES]) && solo.accepts(&[BACKUP, TWO_PHASES]));
    solo.run(Command::Import(ImportCommand::Abort { job })).await;
    assert!(solo.accepts(&[DELETES]));
}

#[tokio::test]
async fn a_backup_in_two_phases_is_refused_after_deletes() {
    let solo = solo().await;
    solo.submit_as(SubmitImport { is_l0: true, ..submit(&solo.collection, &[solo.partition]) }).await;
    assert!(!solo.accepts(&[BACKUP, TWO_PHASES]));
    assert!(solo.accepts(&[BACKUP]) && solo.accepts(&[TWO_PHASES]));
}
