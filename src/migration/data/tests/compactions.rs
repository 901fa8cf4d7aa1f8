//! Tests importing compactions whose coordinator was killed between two writes.

use roost_state_machine::pb::data::{CompactionTask, CompactionTaskState as State, CompactionType};

use super::*;

pub(super) fn put_task(keys: &mut KeyMap, kind: CompactionType, state: State, inputs: &[i64], results: &[i64]) {
    let task = CompactionTask {
        plan_id: 900,
        collection_id: COLLECTION,
        partition_id: PARTITION,
        r#type: kind.into(),
        state: state.into(),
        input_segments: inputs.to_vec(),
        result_segments: results.to_vec(),
        ..CompactionTask::default()
    };
    put(keys, &format!("{}{}/899/900", path::COMPACTIONS, kind.as_str_name()), task.encode_to_vec());
}

fn hidden(info: SegmentInfo) -> SegmentInfo {
    SegmentInfo { is_invisible: true, level: SegmentLevel::L2.into(), ..info }
}

#[test]
fn a_merge_is_kept_once_any_input_is_dropped() {
    let inputs = [flushed(1, &[]), flushed(2, &[])];
    let writes = [flushed(4, &[1, 2]), flushed(3, &[1, 2]), compacted(flushed(2, &[])), compacted(flushed(1, &[]))];
    for done in 0..=writes.len() {
        let mut keys = keys_with(&[&inputs[..], &writes[..done]].concat());
        put_task(&mut keys, CompactionType::MixCompaction, State::Executing, &[1, 2], &[]);
        let (world, report) = run_import(&keys);
        if done <= 2 {
            assert_eq!(live(&world), [1, 2], "after {done} writes");
            assert!(done == 0 || row(&world, 4).compaction_from.is_empty(), "a live input would keep its files");
            assert_mentions(
                &report.unfinished,
                "MixCompaction 900 of collection 471221620495877213 is executing: its inputs stay",
            );
        } else {
            assert_eq!(live(&world), [3, 4], "after {done} writes");
            let input = row(&world, 1);
            assert!(input.compacted && input.dropped_at_ms > 0 && input.compacted_to == [3, 4]);
        }
    }
}

#[test]
fn a_leftover_result_does_not_replace_inputs_that_another_merge_has_taken() {
    let segments = [compacted(flushed(1, &[])), flushed(2, &[]), flushed(3, &[1, 2]), flushed(4, &[1])];
    let (world, _) = run_import(&keys_with(&segments));
    assert_eq!(live(&world), [2, 4]);
    assert_eq!(row(&world, 1).compacted_to, [4]);
}

#[test]
fn a_leftover_result_that_was_merged_again_is_refused() {
    let segments = [flushed(1, &[]), compacted(flushed(2, &[])), compacted(flushed(3, &[1])), flushed(4, &[2, 3])];
    assert_mentions(&report(&keys_with(&segments)).refusals, "The segment 3 was compacted again");
}

#[test]
fn a_sort_that_may_be_incomplete_is_repeated() {
    let unsorted = compacted(SegmentInfo { is_sorted: false, is_invisible: true, ..flushed(1, &[]) });
    let sorted = SegmentInfo { created_by_compaction: false, ..flushed(2, &[1]) };
    for (segments, state, has_deletes, expected) in [
        (vec![unsorted.clone()], State::Executing, false, 1),
        (vec![unsorted.clone(), sorted.clone()], State::Executing, false, 1),
        (vec![unsorted.clone(), sorted.clone()], State::Executing, true, 2),
        (vec![unsorted.clone(), sorted.clone()], State::MetaSaved, false, 2),
    ] {
        let mut keys = keys_with(&segments);
        put_task(&mut keys, CompactionType::SortCompaction, state, &[1], &[]);
        if has_deletes {
            put_binlogs(&mut keys, path::DELTALOGS, 2, &field_binlog(0, 5));
        }
        let (world, _) = run_import(&keys);
        assert_eq!(live(&world), [expected], "{state:?}, {} segments, deletes: {has_deletes}", segments.len());
        assert_eq!(tasks_of(&world, 1).contains(&(TaskKind::Sort, 0)), expected == 1);
    }
}

#[test]
fn deletes_stay_until_their_compaction_has_saved_them() {
    for (state, expected) in [(State::Executing, &[1, 2][..]), (State::MetaSaved, &[1])] {
        let deletes = SegmentInfo { level: SegmentLevel::L0.into(), num_of_rows: 0, ..flushed(2, &[]) };
        let mut keys = keys_with(&[flushed(1, &[]), compacted(deletes)]);
        put_binlogs(&mut keys, path::DELTALOGS, 2, &field_binlog(0, 5));
        put_task(&mut keys, CompactionType::Level0DeleteCompaction, state, &[2], &[]);
        let (world, _) = run_import(&keys);
        assert_eq!(live(&world), expected);
        assert_eq!(row(&world, 2).dropped_at_ms == 0, state == State::Executing);
    }
}

#[test]
fn a_clustering_is_kept_once_it_is_completed() {
    let inputs = [flushed(1, &[]), flushed(2, &[])];
    let unsorted = |id| hidden(SegmentInfo { is_sorted: false, ..flushed(id, &[1, 2]) });
    let writes = [
        (unsorted(3), State::Executing),
        (unsorted(4), State::Statistic),
        (hidden(flushed(5, &[3])), State::Statistic),
        (compacted(unsorted(3)), State::Statistic),
        (hidden(flushed(6, &[4])), State::Statistic),
        (compacted(unsorted(4)), State::Indexing),
        (flushed(5, &[3]), State::Indexing),
        (flushed(6, &[4]), State::Indexing),
        (flushed(6, &[4]), State::Completed),
        (compacted(flushed(1, &[])), State::Completed),
    ];
    let mut keys = keys_with(&inputs);
    for (step, (info, state)) in writes.iter().enumerate() {
        put_segment(&mut keys, info);
        let results: &[i64] = if step >= 5 { &[5, 6] } else { &[] };
        put_task(&mut keys, CompactionType::ClusteringCompaction, *state, &[1, 2], results);
        let expected = if *state == State::Completed { [5, 6] } else { [1, 2] };
        assert_eq!(live(&run_import(&keys).0), expected, "step {step}");
    }
}

#[test]
fn visible_clustering_results_are_found_without_their_task_or_inputs() {
    let linked = keys_with(&[flushed(1, &[]), compacted(hidden(flushed(3, &[1]))), flushed(5, &[3])]);
    assert_eq!(live(&run_import(&linked).0), [1]);
    let mut unlinked = keys_with(&[flushed(1, &[]), flushed(5, &[3])]);
    put_task(&mut unlinked, CompactionType::ClusteringCompaction, State::Indexing, &[1], &[5]);
    assert_eq!(live(&run_import(&unlinked).0), [1]);
}

#[test]
fn a_failed_clustering_drops_no_input() {
    let failed = compacted(hidden(flushed(3, &[1, 2])));
    let (world, _) = run_import(&keys_with(&[flushed(2, &[]), failed]));
    assert_eq!(live(&world), [2]);
    assert!(row(&world, 3).compaction_from.is_empty());
}
