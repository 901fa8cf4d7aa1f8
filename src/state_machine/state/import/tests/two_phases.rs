//! Imports that wait for their commit.

use super::*;
use crate::state::testing::imports::register_node_of_3;

const COMMIT_TS: u64 = TS + 500;

impl Importing {
    fn in_two_phases() -> Self {
        let mut world = World::default();
        register_node_of_3(&mut world);
        Self::submitted(world, ImportCommand::SubmitInTwoPhases)
    }

    fn uncommitted() -> Self {
        let mut importing = Self::in_two_phases();
        importing.arrive(TS);
        importing.finish_tasks();
        importing.finish_tasks();
        importing.finish_segment_tasks();
        importing.run(ImportCommand::Complete { job: importing.job });
        assert_eq!(importing.row().stage(), ImportStage::Uncommitted);
        importing
    }

    fn live(&self) -> Vec<store::Segment> {
        self.view().standing(&self.row()).unwrap().live
    }

    fn refusal(&mut self, command: ImportCommand) -> String {
        self.world.rejected(Command::Import(command)).reason()
    }
}

#[test]
fn rows_get_the_time_of_the_commit_in_their_own_log() {
    let mut importing = Importing::uncommitted();
    let vchannels = importing.collection.vchannels.clone();
    assert_eq!(importing.view().holds_back(&vchannels[0]).unwrap(), None, "deletes need not wait for the user");
    assert!(importing.live().iter().all(|row| row.begin_ts() == u64::MAX));
    for _ in 0..2 {
        assert_eq!(importing.run(ImportCommand::Commit { job: importing.job }), ImportReply::Done);
    }
    assert_eq!(importing.world.view().broadcasts().about(importing.collection.id, 9).unwrap().len(), 1);
    assert_eq!(importing.rows(), [(true, ALL_ROWS)].into());
    assert!(importing.view().holds_back(&vchannels[0]).unwrap().is_some(), "later deletes must find the rows");

    importing.arrive(COMMIT_TS);
    assert_eq!(importing.row().stage(), ImportStage::Completed);
    assert_eq!(importing.rows(), [(false, ALL_ROWS)].into());
    let times = |row: &store::Segment| (row.vchannel.clone(), (row.begin_ts(), row.end_ts()));
    let found: BTreeMap<_, _> = importing.live().iter().map(times).collect();
    let expected: BTreeMap<_, _> = vchannels.into_iter().zip((COMMIT_TS..).map(|ts| (ts, Some(ts)))).collect();
    assert_eq!(found, expected);
    assert_eq!(check::run(&importing.world.tables, &|| false).unwrap().findings, []);
}

#[test]
fn nothing_but_a_drop_takes_a_commit_back() {
    let mut importing = Importing::uncommitted();
    let job = importing.job;
    importing.run(ImportCommand::Commit { job });
    let fail = ImportCommand::Fail { job, reason: "r".into() };
    assert_eq!(importing.run(fail.clone()), ImportReply::Gone);
    let expected = format!("job {job} is in terminal/committed state Committing, abort not allowed");
    assert!(importing.refusal(ImportCommand::Abort { job }).starts_with(&expected));
    importing.world.run(drop_collection("", "c"));
    assert_eq!(importing.run(fail), ImportReply::Done);
}

#[test]
fn an_aborted_job_shows_no_row() {
    let mut importing = Importing::uncommitted();
    let job = importing.job;
    for _ in 0..2 {
        assert_eq!(importing.run(ImportCommand::Abort { job }), ImportReply::Done);
    }
    importing.drop_all();
    assert_eq!((importing.row().reason.as_str(), importing.rows().len()), ("aborted by user", 0));
    assert!(importing.refusal(ImportCommand::Commit { job }).contains("is in state Failed, expected Uncommitted"));
}

#[test]
fn other_jobs_are_refused_in_the_words_of_milvus() {
    let mut early = Importing::in_two_phases();
    assert!(early.refusal(ImportCommand::Commit { job: early.job }).contains("is in state Pending"));
    assert_eq!(
        early.refusal(ImportCommand::Commit { job: 7 }),
        "job 7 not found: importing data failed on server side"
    );
    let mut plain = Importing::announced();
    assert!(plain.refusal(ImportCommand::Abort { job: plain.job }).contains("is auto-commit, manual commit/abort"));
    let second = Box::new(submit(&plain.collection, &[plain.partition]));
    assert!(plain.refusal(ImportCommand::SubmitInTwoPhases(second)).contains("needs Milvus 3.0"));
}
