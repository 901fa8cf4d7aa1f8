//! Example tests for the individual GC rules.

use roost_state_machine::pb::common::IndexState;
use roost_state_machine::pb::store::{GarbageRunState, TaskKind};
use roost_state_machine::state::TaskCommand;
use roost_state_machine::state::data::garbage::{PauseGc, RequestGc, ResumeGc};
use roost_state_machine::state::data::task::{AssignTask, BuiltIndex, FinishTask, TaskOutput};
use roost_state_machine::state::engine::tables::{INDEXES, SEGMENT_INDEXES, SEGMENT_TASKS, TASK_QUEUE, TASKS};

use super::*;

const OLD: i64 = 1 << 52;
const NEW: i64 = OLD + 1;

impl Fixture {
    async fn has(&self, id: i64, names: &[String]) -> bool {
        let all = self.all_files().await;
        let found = names.iter().filter(|name| all.contains(*name)).count();
        assert!(found == 0 || found == names.len(), "segment {id} lost some of its files");
        found > 0
    }

    /// Removes a segment's queued index tasks, as if a node had finished them.
    pub(super) fn finish_indexes(&self, id: i64) -> Vec<rows::SegmentIndex> {
        let built = self.view(|view| view.tasks().indexes(id).unwrap());
        self.write(|txn| {
            for row in &built {
                let kind = u8::try_from(i32::from(TaskKind::Index)).unwrap();
                SEGMENT_TASKS.delete(txn, &(id, kind, row.index_id));
                TASK_QUEUE.delete(txn, &(kind, row.build_id));
                TASKS.delete(txn, &row.build_id);
                let row = rows::SegmentIndex { version: 1, state: IndexState::Finished.into(), ..row.clone() };
                SEGMENT_INDEXES.put(txn, &(id, row.index_id), &row);
            }
        });
        built
    }
}

#[tokio::test]
async fn inputs_stay_until_the_result_has_its_indexes() {
    let env = Fixture::new().await;
    env.add(OLD, &[]).await;
    let inputs = env.names(OLD);
    // A result waits only for the indexes that are older than itself.
    let result = env.view(|view| view.next_id().unwrap());
    env.run(roost_state_machine::state::testing::alloc(1)).await;
    env.add_with_rows(result, &[OLD], 5000).await;
    env.drop_segment(OLD);
    assert_eq!(env.collect().await.unwrap().state(), GarbageRunState::Completed);
    assert!(env.has(OLD, &inputs).await, "queries still use them");

    assert_eq!(env.finish_indexes(result).len(), 1);
    assert_eq!(env.collect().await.unwrap().segments, 1);
    assert!(!env.has(OLD, &inputs).await);
    assert!(env.has(result, &env.names(result)).await);
}

#[tokio::test]
async fn a_dropped_index_is_deleted_with_all_its_attempts() {
    let env = Fixture::new().await;
    env.add_with_rows(OLD, &[], 5000).await;
    let built = env.view(|view| view.tasks().indexes(OLD).unwrap()).pop().unwrap();
    let file = |attempt: i64| format!("index_files/{}/{attempt}/7/{OLD}/part_0", built.build_id);
    env.put(&file(1)).await;
    env.put(&file(2)).await;
    env.collect().await.unwrap();
    assert!(env.all_files().await.contains(&file(2)), "a node may be building it");

    env.finish_indexes(OLD);
    env.collect().await.unwrap();
    let all = env.all_files().await;
    assert!(all.contains(&file(1)) && !all.contains(&file(2)), "the record names the first attempt");

    env.put(&file(2)).await;
    env.write(|txn| INDEXES.delete(txn, &(env.collection.id, built.index_id)));
    env.loaded.1.lock().insert(built.build_id);
    for _ in 0..2 {
        assert_eq!(env.collect().await.unwrap().indexes, 0);
        assert!(env.all_files().await.contains(&file(1)), "a query node still has the index");
    }
    env.loaded.1.lock().clear();
    assert_eq!(env.collect().await.unwrap().indexes, 1);
    let all = env.all_files().await;
    assert!(!all.contains(&file(1)) && !all.contains(&file(2)));
    assert!(env.has(OLD, &env.names(OLD)).await);
    assert!(env.view(|view| view.tasks().indexes(OLD).unwrap()).is_empty());
}

#[tokio::test]
async fn the_files_of_a_second_attempt_stay_and_those_of_the_first_go() {
    let env = Fixture::new().await;
    env.add_with_rows(OLD, &[], 5000).await;
    let id = env.view(|view| view.tasks().indexes(OLD).unwrap()).remove(0).build_id;
    let mut files = Vec::new();
    for attempt in 1..=2 {
        // Reserve log ids so that the attempt's id is not `task id + 1`, which is always reserved.
        env.run(Command::Task(TaskCommand::Assign(AssignTask { id, node: 1, node_revision: 1, log_id_count: 9 })))
            .await;
        let task = env.view(|view| view.tasks().task(id).unwrap()).unwrap().task_id();
        let file = format!("index_files/{task}/{attempt}/7/{OLD}/part_0");
        env.put(&file).await;
        files.push(file);
    }
    env.collect().await.unwrap();
    assert!(env.all_files().await.contains(&files[1]), "a node is building it");

    let index = BuiltIndex {
        files: vec!["part_0".into()],
        disk_bytes: 0,
        memory_bytes: 0,
        engine_version: 0,
        scalar_engine_version: 0,
    };
    env.run(Command::Task(TaskCommand::Finish(FinishTask { id, attempt: 2, output: TaskOutput::Index(index) }))).await;
    env.collect().await.unwrap();
    let all = env.all_files().await;
    assert!(!all.contains(&files[0]) && all.contains(&files[1]), "{all:?}");
}

#[tokio::test]
async fn a_dry_run_deletes_nothing() {
    let env = Fixture::new().await;
    env.add(OLD, &[]).await;
    let names = env.names(OLD);
    let orphan = "stats_log/1/2/3/100/4";
    env.drop_segment(OLD);
    env.put(orphan).await;
    env.run(RequestGc { dry: true }).await;
    let run = env.collect().await.unwrap();
    assert_eq!((run.state(), run.segments), (GarbageRunState::Completed, 1));
    assert_eq!(run.files, names.len() as u64 + 1);
    assert!(run.examples.contains(&format!("files/{orphan}")), "{:?}", run.examples);
    assert!(env.has(OLD, &names).await && env.all_files().await.contains(orphan));
    assert!(env.view(|view| view.segments().get(OLD).unwrap()).is_some());
}

#[tokio::test]
async fn nothing_is_deleted_without_the_query_nodes_or_during_a_pause() {
    let env = Fixture::new().await;
    env.add(OLD, &[]).await;
    let names = env.names(OLD);
    env.drop_segment(OLD);
    *env.loaded.0.lock() = Err("query node 7 did not answer".to_owned());
    let run = env.collect().await.unwrap();
    assert_eq!((run.state(), run.errors.len()), (GarbageRunState::PartiallyFailed, 1));
    assert!(env.has(OLD, &names).await);

    *env.loaded.0.lock() = Ok(BTreeSet::new());
    let collection_id = env.collection.id;
    let ticket = "backup".to_owned();
    let pause = PauseGc { collection_id, ticket: ticket.clone(), for_ms: 3_600_000 };
    env.run(pause).await;
    let orphan = format!("insert_log/{collection_id}/7/{NEW}/0/1");
    env.put(&orphan).await;
    env.collect().await.unwrap();
    assert!(env.has(OLD, &names).await && env.all_files().await.contains(&orphan));

    env.run(ResumeGc { collection_id, ticket }).await;
    env.collect().await.unwrap();
    assert_eq!(env.all_files().await, BTreeSet::new());
}

#[tokio::test]
async fn files_of_unfinished_tasks_and_unknown_files_stay() {
    let env = Fixture::new().await;
    env.add(OLD, &[]).await;
    let collection = env.collection.id;
    let task = NEW + 100;
    let row =
        rows::Task { id: task, segment_id: OLD, first_log: task + 50, logs: 10, node: 3, ..rows::Task::default() };
    env.write(|txn| {
        TASKS.put(txn, &task, &row);
        TASK_QUEUE.put(txn, &(roost_state_machine::state::data::task::RANK_ASSIGNED, task), &rows::Present {});
    });
    let kept = [
        // The output segment, deltalogs of an existing segment, and binlogs with reserved ids.
        format!("stats_log/{collection}/7/{}/100/1", task + 1),
        format!("delta_log/{collection}/7/{OLD}/{}", task + 7),
        format!("insert_log/{collection}/7/{NEW}/0/{}", task + 59),
        format!("text_log/{task}/1/{collection}/7/{OLD}/100/file"),
        format!("part_stats/{collection}/7/by-dev-rootcoord-dml_0_1v0/5"),
        "insert_log/strange".to_owned(),
        "backup/insert_log/1/2/3/0/4".to_owned(),
    ];
    let gone = [
        format!("insert_log/{collection}/7/{NEW}/0/{}", task + 60),
        format!("delta_log/{collection}/7/{OLD}/{}", task - 1),
        format!("bm25_stats/{collection}/7/{NEW}/104/1"),
        format!("text_log/{NEW}/1/{collection}/7/{OLD}/100/file"),
        format!("json_stats/3/{NEW}/1/{collection}/7/{OLD}/102/file"),
        format!("index_files/{NEW}/1/7/{OLD}/part_0"),
        "part_stats/1/7/by-dev-rootcoord-dml_0_1v0/5".to_owned(),
    ];
    for name in kept.iter().chain(&gone) {
        env.put(name).await;
    }
    let young = ObjectStoreConfig { gc_missing_tolerance_ms: 3_600_000, ..env.settings.clone() };
    let env = Fixture { settings: young, ..env };
    env.collect().await.unwrap();
    let all = env.all_files().await;
    assert!(gone.iter().all(|name| all.contains(name)), "they are new");

    let old = ObjectStoreConfig { gc_missing_tolerance_ms: 0, ..env.settings.clone() };
    let env = Fixture { settings: old, ..env };
    env.collect().await.unwrap();
    let all = env.all_files().await;
    for name in &kept {
        assert!(all.contains(name), "{name} is lost");
    }
    for name in &gone {
        assert!(!all.contains(name), "{name} is left");
    }
    assert!(env.has(OLD, &env.names(OLD)).await);
}

#[tokio::test]
async fn a_partition_keeps_its_two_latest_statistics_and_a_coming_one() {
    use roost_state_machine::state::engine::tables::{CLUSTERINGS, PARTITION_STATS};
    let env = Fixture::new().await;
    let vchannel = &env.collection.vchannels[0];
    env.write(|txn| {
        let key = (vchannel.clone().into(), 7);
        PARTITION_STATS.put(txn, &key, &rows::PartitionStats { version: 3, previous: 2 });
        CLUSTERINGS.put(txn, &key, &rows::Clustering { version: 4, ..Default::default() });
    });
    let name = |version: i64| format!("part_stats/{}/7/{vchannel}/{version}", env.collection.id);
    for version in 1..=5 {
        env.put(&name(version)).await;
    }
    env.collect().await.unwrap();
    let all = env.all_files().await;
    assert_eq!((1..=5).filter(|version| all.contains(&name(*version))).collect::<Vec<_>>(), [2, 3, 4]);
}

#[tokio::test]
async fn replaced_statistics_stay_as_long_as_their_segment() {
    let env = Fixture::new().await;
    env.add(OLD, &[]).await;
    let mut files = env.view(|view| view.segments().files(OLD).unwrap());
    files.json_stats.insert(102, roost_state_machine::pb::data::JsonKeyStats { build_id: 2, ..Default::default() });
    env.write(|txn| roost_state_machine::state::engine::tables::SEGMENT_FILES.put(txn, &OLD, &files));
    let name = |build: i64| format!("json_stats/3/{build}/1/{}/7/{OLD}/102/file", env.collection.id);
    for build in 1..=3 {
        env.put(&name(build)).await;
    }
    env.collect().await.unwrap();
    let all = env.all_files().await;
    assert_eq!((1..=3).filter(|build| all.contains(&name(*build))).collect::<Vec<_>>(), [1, 2]);
}
