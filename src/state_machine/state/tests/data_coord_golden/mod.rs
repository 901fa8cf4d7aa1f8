//! The stored bytes of segments, tasks, imports and garbage collection: entries, replies and keys. All numbers of an
//! example differ, so that swapped fields change its bytes. `row_layout` pins the rows.

mod bytes;
mod commands;

use serde::de::DeserializeOwned;

use crate::state::data::garbage;
use crate::state::data::import::tables as imports;
use crate::state::engine::{codec, tables};
use crate::state::testing::entry;
use crate::state::tests::golden::check;
use crate::state::*;

/// Checks that the examples follow the variants of their enum, and skip none. A new command is pinned in its file.
#[track_caller]
fn assert_in_order<T: serde::Serialize>(examples: Vec<T>) -> Vec<T> {
    let mut variants: Vec<u8> = examples.iter().map(|example| codec::encode(example).unwrap()[1]).collect();
    variants.dedup();
    assert!(variants.iter().copied().eq((0..).take(variants.len())), "the examples skip a variant: {variants:?}");
    examples
}

/// Also checks that the enum has no further variant, so that a new one fails until it has an example.
#[track_caller]
fn assert_all_variants<T: serde::Serialize + DeserializeOwned>(examples: Vec<T>) -> Vec<T> {
    let next = codec::encode(examples.last().unwrap()).unwrap()[1] + 1;
    let further = codec::decode::<T>(&[codec::VERSION, next]).err().map(|error| error.to_string());
    let is_unknown = further.is_some_and(|error| error.contains("variant index"));
    assert!(is_unknown, "variant {next} of {} has no example", std::any::type_name::<T>());
    assert_in_order(examples)
}

fn check_entries(commands: impl IntoIterator<Item = Command>, golden: &[(&str, &str)]) {
    let mut actual = Vec::new();
    for command in commands {
        let entry = entry(1, None, command);
        let bytes = entry.encode().unwrap();
        assert_eq!(Entry::decode(&bytes).unwrap(), entry);
        // The fields before the command are pinned in `golden`.
        actual.push((entry.command.name(), codec::encode(&entry.command).unwrap()));
    }
    check(&actual, golden);
}

#[test]
fn segment_entries() {
    check_entries(
        assert_in_order(commands::segment_commands()).into_iter().map(Command::Segment),
        bytes::SEGMENT_ENTRIES,
    );
}

#[test]
fn task_entries() {
    check_entries(assert_in_order(commands::task_commands()).into_iter().map(Command::Task), bytes::TASK_ENTRIES);
}

#[test]
fn task_outputs() {
    let outputs = assert_all_variants(commands::outputs());
    let actual: Vec<_> = outputs.iter().map(|output| ("output", codec::encode(output).unwrap())).collect();
    check(&actual, bytes::TASK_OUTPUTS);
}

#[test]
fn added_function_entry() {
    let pair = |key: &str| vec![(key.to_owned(), String::new())];
    let index = CreateIndex {
        collection_id: 4,
        field_id: 5,
        name: "n".into(),
        default_name: "m".into(),
        type_params: pair("t"),
        index_params: pair("i"),
        user_params: pair("u"),
        is_auto: true,
        metric_is_default: false,
        ts: 6,
    };
    let command = AddFunctionField {
        database: "d".into(),
        collection: "c".into(),
        schema_version: 1,
        field: vec![2],
        function: vec![3],
        index,
        limits: FieldLimits { max_fields: 7, max_vector_fields: 8 },
    };
    let golden = [("add_function_field", "010a0c016401630201020103080a016e016d0101740001016900010175000100060708")];
    check_entries([Command::Collection(CollectionChange::AddFunctionField(Box::new(command)))], &golden);
}

#[test]
fn import_entries() {
    check_entries(assert_in_order(commands::import_commands()).into_iter().map(Command::Import), bytes::IMPORT_ENTRIES);
}

#[test]
fn garbage_entries() {
    check_entries(assert_in_order(commands::gc_commands()).into_iter().map(Command::Garbage), bytes::GARBAGE_ENTRIES);
}

#[test]
fn replies() {
    let segments = assert_in_order(vec![SegmentReply::Done, SegmentReply::Conflict, SegmentReply::More]);
    let tasks = assert_in_order(vec![
        TaskReply::Assigned { attempt: 1 },
        TaskReply::Gone,
        TaskReply::Done,
        TaskReply::Started { more: true },
        TaskReply::Planned { tasks: vec![1] },
        TaskReply::Begun { id: 1, tasks: vec![2] },
        TaskReply::Held,
        TaskReply::Outdated,
    ]);
    let imports = assert_in_order(vec![
        ImportReply::Done,
        ImportReply::Submitted { job: 1 },
        ImportReply::Assigned { attempt: 1 },
        ImportReply::Gone,
        ImportReply::More,
        ImportReply::NotReady,
    ]);
    let garbage = assert_in_order(vec![
        GarbageReply::Done,
        GarbageReply::Requested { run: 1 },
        GarbageReply::Begun { run: Some(1) },
        GarbageReply::Proceed,
        GarbageReply::Paused,
        GarbageReply::Stop,
        GarbageReply::Discarded { segments: 1, indexes: 2 },
    ]);
    let mut replies = Vec::new();
    replies.extend(segments.into_iter().map(|reply| ("segment", Reply::Segment(reply))));
    replies.extend(tasks.into_iter().map(|reply| ("task", Reply::Task(reply))));
    replies.extend(imports.into_iter().map(|reply| ("import", Reply::Import(reply))));
    replies.extend(garbage.into_iter().map(|reply| ("garbage", Reply::Garbage(reply))));
    replies.push(("serving", Reply::Serving(ServingReply::Recorded { changed: true })));
    let actual: Vec<_> = replies.into_iter().map(|(name, reply)| (name, reply.encode().unwrap())).collect();
    check(&actual, bytes::REPLIES);
}

#[test]
fn keys() {
    let name = || "v".to_owned();
    let actual = [
        ("serving", tables::SERVINGS.key(&1)),
        ("resource group", tables::RESOURCE_GROUPS.key(&name())),
        ("balance", tables::BALANCE.key(&())),
        ("segment", tables::SEGMENTS.key(&1)),
        ("segment's files", tables::SEGMENT_FILES.key(&1)),
        ("collection's segment", tables::COLLECTION_SEGMENTS.key(&(1, 2, 3))),
        ("vchannel's segment", tables::CHANNEL_SEGMENTS.key(&(name().into(), (1, 2)))),
        ("checkpoint", tables::CHECKPOINTS.key(&name())),
        ("segment totals", tables::SEGMENT_TOTALS.key(&(1, 2))),
        ("segment sweep", tables::SEGMENT_SWEEPS.key(&(1, 2))),
        ("truncation", tables::TRUNCATIONS.key(&name())),
        ("work", tables::TASKS.key(&1)),
        ("work queue", tables::TASK_QUEUE.key(&(1, 2))),
        ("segment's work", tables::SEGMENT_TASKS.key(&(1, 2, 3))),
        ("segment's index", tables::SEGMENT_INDEXES.key(&(1, 2))),
        ("index start", tables::INDEX_BACKFILLS.key(&(1, 2))),
        ("task rules", tables::TASK_RULES.key(&())),
        ("index totals", tables::INDEX_TOTALS.key(&(1, 2))),
        ("flushed totals", tables::FLUSHED_TOTALS.key(&1)),
        ("vchannel's compaction", tables::CHANNEL_COMPACTIONS.key(&(name().into(), (1, 2)))),
        ("compaction", tables::COMPACTIONS.key(&1)),
        ("work's failure", tables::TASK_FAILURES.key(&(1, 2, (3, 4)))),
        ("clustering", tables::CLUSTERINGS.key(&(name().into(), 1))),
        ("partition's statistics", tables::PARTITION_STATS.key(&(name().into(), 1))),
        ("segment of storage V3", tables::V3_SEGMENTS.key(&1)),
        ("import job", imports::IMPORT_JOBS.key(&1)),
        ("import input", imports::IMPORT_INPUTS.key(&1)),
        ("import task", imports::IMPORT_TASKS.key(&(1, 2))),
        ("open import", imports::OPEN_IMPORTS.key(&1)),
        ("import key", imports::IMPORT_KEYS.key(&(1, name()))),
        ("garbage", garbage::GARBAGE.key(&())),
        ("garbage ownership", garbage::OWNERSHIP.key(&())),
        ("garbage run", garbage::RUNS.key(&1)),
        ("garbage pause", garbage::PAUSES.key(&(1, name()))),
        ("discarded segment", garbage::DISCARDED_SEGMENTS.key(&1)),
        ("collection's discarded segment", garbage::COLLECTION_DISCARDED.key(&(1, 2, 3))),
        ("discarded index", garbage::DISCARDED_INDEXES.key(&(1, 2))),
    ];
    check(&actual, bytes::KEYS);
}
