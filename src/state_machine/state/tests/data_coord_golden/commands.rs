//! An example of each command, in variant order. Each flag is set alone in some example, to detect swapped flags.

use crate::state::data::garbage::*;
use crate::state::data::garbage::{
    AdoptFiles, EndGc, HoldGc, PauseGc, RecordDamagedManifests, RecordSkippedKeys, ReleaseGc, RequestGc, ResumeGc,
};
use crate::state::data::import::*;
use crate::state::data::import::{
    AbortImport, AdvanceImport, CommitImport, CompleteImport, DropImport, FailImport, PurgeImport, ReleaseImportTask,
    RetryImport, ScanImport, SizeImport, SubmitImportInTwoPhases,
};
use crate::state::data::segment::*;
use crate::state::data::segment::{AllocSegmentWithDetails, DropChannel, SweepChannel, SweepPartition};
use crate::state::data::task::*;
use crate::state::data::task::{
    AbandonTask, BeginCompaction, EndDeferral, FailTask, FinishTaskWithManifests, PlanCompactions, QueueStatistics,
    StartIndex, UseNewIndexVersion, UseStorageV3,
};

fn position() -> WalPosition {
    WalPosition { message_id: vec![21], group: "g".into(), timestamp: 22, wal: 23 }
}

fn save(flags: [bool; 3]) -> SegmentCommand {
    let [flushed, dropped, unsorted] = flags;
    let change = |kept| vec![BinlogGroupChange { kept, added: vec![20] }];
    let files =
        FilesChange { base: 7, binlogs: change(8), statslogs: change(9), deltalogs: change(10), bm25_logs: change(11) };
    SegmentCommand::Save(Box::new(SaveSegment {
        segment_id: 1,
        collection_id: 2,
        partition_id: 3,
        vchannel: "v".into(),
        node: 4,
        level: 5,
        storage_version: 6,
        flushed,
        dropped,
        unsorted,
        files,
        checkpoint: Some(position()),
        start_positions: vec![(12, position())],
        manifest_path: "m".into(),
    }))
}

pub fn segment_commands() -> Vec<SegmentCommand> {
    let alloc = AllocSegment {
        segment_id: 1,
        collection_id: 2,
        partition_id: 3,
        vchannel: "v".into(),
        storage_version: 4,
        created_by_streaming: true,
    };
    vec![
        SegmentCommand::Alloc(alloc.clone()),
        save([true, false, false]),
        save([false, true, false]),
        SegmentCommand::Checkpoints(SaveCheckpoints { node: 1, positions: vec![("v".into(), position())] }),
        SegmentCommand::DropChannel(DropChannel { vchannel: "v".into() }),
        SegmentCommand::SetState(SetSegmentState { segments: vec![1], state: 2 }),
        SegmentCommand::SweepPartition(SweepPartition { collection_id: 1, partition_id: 2 }),
        SegmentCommand::SweepChannel(SweepChannel { vchannel: "v".into() }),
        SegmentCommand::AllocWithDetails(AllocSegmentWithDetails {
            segment: alloc,
            details: crate::state::data::segment::AllocDetails { schema_version: 5, manifest_path: "m".into() },
        }),
    ]
}

fn sorted() -> SortedSegment {
    SortedSegment { rows: 11, storage_version: 12, manifest_path: "m".into(), files: vec![13] }
}

pub fn outputs() -> Vec<TaskOutput> {
    vec![
        TaskOutput::Sorted(sorted()),
        TaskOutput::Index(BuiltIndex {
            files: vec!["f".into()],
            disk_bytes: 1,
            memory_bytes: 2,
            engine_version: 3,
            scalar_engine_version: 4,
        }),
        TaskOutput::Statistics(vec![1]),
        TaskOutput::Compacted(vec![CompactedSegment { id: 1, is_sorted: true, content: sorted() }]),
        TaskOutput::Deletes(vec![WrittenDeletes { segment_id: 1, files: vec![2] }]),
    ]
}

pub fn task_commands() -> Vec<TaskCommand> {
    let order = CompactionSpec {
        kind: 2,
        collection_id: 3,
        partition_id: 4,
        vchannel: "v".into(),
        inputs: vec![5],
        max_bytes: 6,
        request: 7,
    };
    vec![
        TaskCommand::Assign(AssignTask { id: 1, node: 2, node_revision: 3, log_id_count: 4 }),
        TaskCommand::Finish(FinishTask { id: 1, attempt: 2, output: TaskOutput::Sorted(sorted()) }),
        TaskCommand::Fail(FailTask { id: 1, attempt: 2, reason: "r".into() }),
        TaskCommand::Start(StartIndex { collection_id: 1, index_id: 2 }),
        TaskCommand::Compact(PlanCompactions { plans: vec![order.clone()] }),
        TaskCommand::BeginCompaction(BeginCompaction { collection_id: 1, plans: vec![order] }),
        TaskCommand::Abandon(AbandonTask { id: 1, attempt: 2 }),
        TaskCommand::FailAttempt(FailAttempt { id: 1, attempt: 2, reason: "r".into(), is_final: true }),
        TaskCommand::Statistics(QueueStatistics { segments: vec![1] }),
        TaskCommand::EndClustering(EndClustering {
            vchannel: "v".into(),
            partition_id: 1,
            version: 2,
            has_statistics: true,
        }),
        TaskCommand::Configure(crate::state::data::task::TaskRules {
            min_indexed_rows: 1,
            files_per_scan: 3,
            import_task_bytes: 2,
            ids_per_value: 4,
        }),
        TaskCommand::UseNewIndexVersion(UseNewIndexVersion),
        TaskCommand::DeferCompaction(crate::state::data::task::DeferCompaction {
            collection_id: 1,
            partition_id: 2,
            vchannel: "v".into(),
            target_mib: 4,
            is_clustering: true,
            segment_bytes_max: 5,
            query_nodes: 6,
        }),
        TaskCommand::EndDeferral(EndDeferral { id: 1 }),
        TaskCommand::FinishWithManifests(FinishTaskWithManifests {
            task: FinishTask { id: 1, attempt: 2, output: TaskOutput::Statistics(vec![3]) },
            manifests: vec![crate::state::data::task::ManifestUpdate {
                segment_id: 4,
                base: "b".into(),
                new: "n".into(),
            }],
        }),
        TaskCommand::UseStorageV3(UseStorageV3),
    ]
}

pub fn import_commands() -> Vec<ImportCommand> {
    let written = WrittenSegment { id: 4, rows: 5, manifest_path: "m".into(), files: vec![6] };
    let submit = SubmitImport {
        collection_id: 1,
        partitions: vec![2],
        schema: vec![3],
        files: vec![vec!["f".into()]],
        options: vec![("k".into(), "v".into())],
        is_l0: true,
        timeout_ms: 5,
    };
    vec![
        ImportCommand::Purge(PurgeImport { job: 1 }),
        ImportCommand::Submit(Box::new(submit.clone())),
        ImportCommand::Assign(AssignImport { job: 1, task: 2, node: 3, node_revision: 4 }),
        ImportCommand::Scan(ScanImport { job: 1, task: 2, attempt: 3, files: vec![4] }),
        ImportCommand::Advance(AdvanceImport { job: 1, task: 2, attempt: 3, rows: 4 }),
        ImportCommand::Write(WriteImport { job: 1, task: 2, attempt: 3, segments: vec![written], is_last: true }),
        ImportCommand::Release(ReleaseImportTask { job: 1, task: 2 }),
        ImportCommand::Complete(CompleteImport { job: 1 }),
        ImportCommand::Fail(FailImport { job: 1, reason: "r".into() }),
        ImportCommand::Drop(DropImport { job: 1 }),
        ImportCommand::Size(SizeImport { job: 1, segment_bytes: 2 }),
        ImportCommand::Retry(RetryImport { job: 1, reason: "r".into() }),
        ImportCommand::SubmitInTwoPhases(SubmitImportInTwoPhases { import: Box::new(submit.clone()) }),
        ImportCommand::Commit(CommitImport { job: 1 }),
        ImportCommand::Abort(AbortImport { job: 1 }),
        ImportCommand::SubmitOnce(Box::new(SubmitImportOnce {
            submit,
            has_two_phases: false,
            key: IdempotencyKey { key: "i".into(), digest: vec![6] },
        })),
    ]
}

pub fn gc_commands() -> Vec<GarbageCommand> {
    let progress = GcProgress {
        files: 11,
        bytes: 12,
        failed_files: 13,
        segments: 14,
        indexes: 15,
        errors: vec!["e".into()],
        examples: vec!["x".into()],
    };
    vec![
        GarbageCommand::Resume(ResumeGc { collection_id: 1, ticket: "t".into() }),
        GarbageCommand::Pause(PauseGc { collection_id: 1, ticket: "t".into(), for_ms: 3 }),
        GarbageCommand::Request(RequestGc { dry: true }),
        GarbageCommand::Hold(HoldGc { reason: "r".into() }),
        GarbageCommand::Release(ReleaseGc),
        GarbageCommand::Begin(GcSchedule { interval_ms: 1, scan_interval_ms: 2 }),
        GarbageCommand::Step(GcStep { run: 1, progress: progress.clone(), collections: vec![2] }),
        GarbageCommand::End(EndGc { run: 1, progress }),
        GarbageCommand::Discard(DiscardRecords { segments: vec![1], indexes: vec![(2, 3)], drop_tolerance_ms: 5 }),
        GarbageCommand::Purge(PurgeRecords { segments: vec![1], indexes: vec![(2, 3)], vchannels: vec!["v".into()] }),
        GarbageCommand::RecordFindings(ScanFindings {
            run: 1,
            missing_files: 3,
            incomplete_collections: vec!["c".into()],
            foreign_files: 4,
            foreign_bytes: 5,
            foreign_examples: vec!["x".into()],
            foreign_written_ms: 6,
            foreign_active: true,
            listed_until_ms: 7,
        }),
        GarbageCommand::Adopt(AdoptFiles),
        GarbageCommand::Skipped(RecordSkippedKeys { run: 1, keys: 3, examples: vec!["x".into()] }),
        GarbageCommand::DamagedManifests(RecordDamagedManifests { segments: vec![(1, "r".into())] }),
    ]
}
