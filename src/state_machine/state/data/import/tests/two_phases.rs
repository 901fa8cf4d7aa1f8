//! Tests of two-phase imports, which wait for the user's commit.

use super::*;
use crate::state::data::import::{AbortImport, CommitImport, CompleteImport, FailImport, SubmitImportInTwoPhases};
use crate::state::testing::imports::register_milvus3_node;

const COMMIT_TS: u64 = TS + 500;

impl ImportFixture {
    fn two_phase() -> Self {
        let mut world = World::default();
        register_milvus3_node(&mut world);
        Self::submitted(world, |import| SubmitImportInTwoPhases { import }.into())
    }

    fn uncommitted() -> Self {
        let mut fixture = Self::two_phase();
        fixture.ack_broadcast(TS);
        fixture.finish_tasks();
        fixture.finish_tasks();
        fixture.finish_segment_tasks();
        fixture.run(ImportCommand::Complete(CompleteImport { job: fixture.job }));
        assert_eq!(fixture.row().stage(), ImportStage::Uncommitted);
        fixture
    }

    fn live(&self) -> Vec<store::Segment> {
        self.view().segments(&self.row()).unwrap().live
    }

    fn rejection_message(&mut self, command: ImportCommand) -> String {
        self.world.run_rejected(Command::Import(command)).reason()
    }
}

#[test]
fn rows_get_the_commit_timestamp_of_their_vchannel() {
    let mut fixture = ImportFixture::uncommitted();
    let vchannels = fixture.collection.vchannels.clone();
    assert_eq!(fixture.view().l0_retention_ts(&vchannels[0]).unwrap(), None, "deletes need not wait for the user");
    assert!(fixture.live().iter().all(|row| row.begin_ts() == u64::MAX));
    for _ in 0..2 {
        assert_eq!(fixture.run(ImportCommand::Commit(CommitImport { job: fixture.job })), ImportReply::Done);
    }
    assert_eq!(fixture.world.view().broadcasts().pending_ids_for(fixture.collection.id, 9).unwrap().len(), 1);
    assert_eq!(fixture.rows(), [(true, ALL_ROWS)].into());
    assert!(fixture.view().l0_retention_ts(&vchannels[0]).unwrap().is_some(), "later deletes must find the rows");

    fixture.ack_broadcast(COMMIT_TS);
    assert_eq!(fixture.row().stage(), ImportStage::Completed);
    assert_eq!(fixture.rows(), [(false, ALL_ROWS)].into());
    let times = |row: &store::Segment| (row.vchannel.clone(), (row.begin_ts(), row.end_ts()));
    let found: BTreeMap<_, _> = fixture.live().iter().map(times).collect();
    let expected: BTreeMap<_, _> = vchannels.into_iter().zip((COMMIT_TS..).map(|ts| (ts, Some(ts)))).collect();
    assert_eq!(found, expected);
    assert!(fixture.world.view().collection_by_id(fixture.collection.id).unwrap().unwrap().has_two_phase_import);
    assert_eq!(check::run(&fixture.world.tables, &|| false).unwrap().findings, []);
}

#[test]
fn only_a_drop_cancels_a_commit() {
    let mut fixture = ImportFixture::uncommitted();
    let job = fixture.job;
    fixture.run(ImportCommand::Commit(CommitImport { job }));
    let fail = ImportCommand::Fail(FailImport { job, reason: "r".into() });
    assert_eq!(fixture.run(fail.clone()), ImportReply::Gone);
    let expected = format!("job {job} is in terminal/committed state Committing, abort not allowed");
    assert!(fixture.rejection_message(ImportCommand::Abort(AbortImport { job })).starts_with(&expected));
    fixture.world.run(drop_collection("", "c"));
    assert_eq!(fixture.run(fail), ImportReply::Done);
}

#[test]
fn an_aborted_job_shows_no_row() {
    let mut fixture = ImportFixture::uncommitted();
    let job = fixture.job;
    for _ in 0..2 {
        assert_eq!(fixture.run(ImportCommand::Abort(AbortImport { job })), ImportReply::Done);
    }
    fixture.drop_all();
    assert_eq!((fixture.row().reason.as_str(), fixture.rows().len()), ("aborted by user", 0));
    assert!(
        fixture
            .rejection_message(ImportCommand::Commit(CommitImport { job }))
            .contains("is in state Failed, expected Uncommitted")
    );
}

#[test]
fn other_jobs_are_rejected_with_milvus_messages() {
    let mut early = ImportFixture::two_phase();
    assert!(
        early.rejection_message(ImportCommand::Commit(CommitImport { job: early.job })).contains("is in state Pending")
    );
    assert_eq!(
        early.rejection_message(ImportCommand::Commit(CommitImport { job: 7 })),
        "job 7 not found: importing data failed on server side"
    );
    let mut plain = ImportFixture::announced();
    assert!(
        plain
            .rejection_message(ImportCommand::Abort(AbortImport { job: plain.job }))
            .contains("is auto-commit, manual commit/abort")
    );
    let second = Box::new(submit(&plain.collection, &[plain.partition]));
    assert!(
        plain
            .rejection_message(ImportCommand::SubmitInTwoPhases(SubmitImportInTwoPhases { import: second }))
            .contains("needs Milvus 3.0")
    );
}
