//! Imports with an idempotency key.

use super::*;
use crate::state::data::import::{DropImport, FailImport, PurgeImport};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

fn once(fixture: &ImportFixture, key: &str, paths: &[&str]) -> ImportCommand {
    let files = paths.iter().map(|path| vec![(*path).to_owned()]).collect();
    let submit = SubmitImport { files, ..submit(&fixture.collection, &[fixture.partition]) };
    let key = IdempotencyKey::new(key, submit.files.iter().flatten(), &submit.partitions).unwrap();
    ImportCommand::SubmitOnce(Box::new(SubmitImportOnce { submit, has_two_phases: false, key }))
}

fn job_of(fixture: &mut ImportFixture, key: &str, paths: &[&str]) -> i64 {
    match fixture.run(once(fixture, key, paths)) {
        ImportReply::Submitted { job } => job,
        reply => panic!("{reply:?}"),
    }
}

#[test]
fn a_key_starts_one_job_in_each_collection() {
    let mut fixture = ImportFixture::new();
    let job = job_of(&mut fixture, "k", &["a", "b"]);
    assert_eq!(job_of(&mut fixture, "k", &["b", "a"]), job);
    assert_eq!(fixture.view().jobs(Some(fixture.job), 9).unwrap().len(), 1);
    assert_ne!(job_of(&mut fixture, "other", &["a", "b"]), job);
    let reused = fixture.world.run_rejected(Command::Import(once(&fixture, "k", &["a", "c"])));
    assert!(reused.to_string().contains(&format!("belongs to import job {job}")), "{reused}");

    fixture.world.run(drop_collection("", "c"));
    let mut recreated = ImportFixture::submitted(fixture.world, ImportCommand::Submit);
    assert_ne!(job_of(&mut recreated, "k", &["a", "b"]), job);
}

#[test]
fn a_key_and_its_job_stay_for_a_day_after_the_end() {
    let mut fixture = ImportFixture::new();
    let job = job_of(&mut fixture, "k", &["a"]);
    fixture.run(ImportCommand::Fail(FailImport { job, reason: "r".into() }));
    fixture.run(ImportCommand::Drop(DropImport { job }));
    let ended_ms = fixture.view().job(job).unwrap().unwrap().ended_ms;
    let purge = Command::Import(ImportCommand::Purge(PurgeImport { job }));
    fixture.world.run_at(ended_ms + DAY_MS - 1, None, purge.clone());
    assert_eq!(job_of(&mut fixture, "k", &["a"]), job);
    fixture.world.run_at(ended_ms + DAY_MS, None, purge);
    assert_eq!(fixture.view().job(job).unwrap(), None);
    assert_ne!(job_of(&mut fixture, "k", &["a"]), job);
}

#[test]
fn a_key_is_short_printable_ascii() {
    let is_valid = |key: &str| IdempotencyKey::new(key, [].iter(), &[]).is_ok();
    assert!(is_valid("run 7/~") && is_valid(&"k".repeat(256)));
    assert!(!is_valid("größe") && !is_valid("a\tb") && !is_valid(&"k".repeat(257)));
}
