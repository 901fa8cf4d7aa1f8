//! A property test in which nodes and leaders act in random order.

use crate::state::data::import::{CompleteImport, DropImport, FailImport};
use proptest::prelude::*;

use super::*;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// At every moment users see all rows of the import or none.
    #[test]
    fn users_see_all_rows_or_none(steps in prop::collection::vec((0..12u8, any::<prop::sample::Index>()), 0..60)) {
        let mut importing = ImportFixture::announced();
        // Every task that was ever assigned, with its attempt.
        let mut assigned: Vec<(store::ImportTask, i64)> = Vec::new();
        for (step, which) in steps {
            match step {
                0..=3 => {
                    let tasks = importing.open_tasks();
                    if !tasks.is_empty() {
                        let task = which.get(&tasks).clone();
                        if let ImportReply::Assigned { attempt } = importing.assign(task.id) {
                            assigned.push((task, attempt));
                        }
                    }
                }
                4..=7 if !assigned.is_empty() => {
                    let (task, attempt) = which.get(&assigned).clone();
                    let result = importing.result(&task, attempt);
                    importing.run(result);
                }
                8..=9 => {
                    let tasks = importing.segment_tasks();
                    if !tasks.is_empty() {
                        importing.finish_segment_task(&which.get(&tasks).clone());
                    }
                }
                10 => _ = importing.run(ImportCommand::Complete(CompleteImport { job: importing.job })),
                11 if which.index(6) == 0 => {
                    importing.run(ImportCommand::Fail(FailImport { job: importing.job, reason: "aborted".into() }));
                }
                _ => _ = importing.run(ImportCommand::Drop(DropImport { job: importing.job })),
            }
            let visible = importing.rows().get(&false).copied();
            let expected = (importing.row().stage() == ImportStage::Completed).then_some(ALL_ROWS);
            prop_assert_eq!(visible, expected);
        }
        // A leader finishes whatever was left.
        while !importing.row().has_ended() && importing.row().stage() != ImportStage::Building {
            importing.finish_tasks();
        }
        importing.finish_segment_tasks();
        importing.run(ImportCommand::Complete(CompleteImport { job: importing.job }));
        importing.drop_all();
        match importing.row().stage() {
            ImportStage::Completed => prop_assert_eq!(importing.rows(), [(false, ALL_ROWS)].into()),
            stage => prop_assert!(stage == ImportStage::Failed && importing.rows().is_empty()),
        }
        prop_assert!(importing.view().open_job_ids().unwrap().is_empty());
    }
}
