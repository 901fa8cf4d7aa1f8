//! Random commands about segments, the tasks of data nodes, imports and garbage collection.

use prost::Message;

use super::cluster::deliver;
use super::picker::Picker;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::data::{Binlog, FieldBinlog};
use crate::pb::store::{self, ImportStage, TaskKind};
use crate::state::Command;
use crate::state::data::garbage::*;
use crate::state::data::garbage::{
    AdoptFiles, EndGc, HoldGc, PauseGc, RecordDamagedManifests, RecordSkippedKeys, ReleaseGc, RequestGc, ResumeGc,
};
use crate::state::data::import::tables::{IMPORT_JOBS, IMPORT_TASKS};
use crate::state::data::import::*;
use crate::state::data::import::{
    CompleteImport, DropImport, FailImport, PurgeImport, ReleaseImportTask, RetryImport, ScanImport, SizeImport,
};
use crate::state::data::segment::*;
use crate::state::data::segment::{AllocSegmentWithDetails, DropChannel, SweepChannel, SweepPartition};
use crate::state::data::task::*;
use crate::state::data::task::{
    AbandonTask, BeginCompaction, EndDeferral, FailTask, FinishTaskWithManifests, PlanCompactions, QueueStatistics,
    StartIndex, UseStorageV3,
};
use crate::state::engine::limits;
use crate::state::engine::tables::*;
use crate::state::testing::*;

/// Enough rows for an index.
const ROWS: i64 = limits::MIN_INDEXED_ROWS;

fn position(picker: &Picker<'_>) -> WalPosition {
    WalPosition { message_id: vec![1], timestamp: picker.ts, ..WalPosition::default() }
}

fn group(picker: &Picker<'_>, field_id: i64, rows: i64) -> FieldBinlog {
    let timestamp_from = TS;
    let timestamp_to = picker.ts;
    let log_id = picker.ts.cast_signed();
    let log = Binlog { entries_num: rows, timestamp_from, timestamp_to, log_size: 9, log_id, ..Binlog::default() };
    FieldBinlog { field_id, binlogs: vec![log], child_fields: vec![field_id], format: String::new() }
}

fn rows(picker: &Picker<'_>, rows: i64) -> store::SegmentFiles {
    store::SegmentFiles { binlogs: vec![group(picker, 100, rows), group(picker, 101, rows)], ..Default::default() }
}

fn deletes(picker: &Picker<'_>) -> store::SegmentFiles {
    store::SegmentFiles { deltalogs: vec![group(picker, 100, 5)], ..Default::default() }
}

fn owner(picker: &Picker<'_>, vchannel: &str) -> Option<i64> {
    Some(PCHANNEL_ROWS.get(&picker.world.tables, &vchannel.rsplit_once('_')?.0.to_owned()).unwrap()?.node?.server_id)
}

pub fn checkpoint(picker: &Picker<'_>, vchannel: String) -> Option<SegmentCommand> {
    let node = owner(picker, &vchannel)?;
    Some(SegmentCommand::Checkpoints(SaveCheckpoints { node, positions: vec![(vchannel, position(picker))] }))
}

/// Usually returns a segment in this state, and sometimes an arbitrary segment.
fn segment(picker: &mut Picker<'_>, state: SegmentState) -> Option<store::Segment> {
    let is_any = picker.one_in(8);
    let all = picker.rows(&SEGMENTS).into_iter().map(|(_, row)| row);
    picker.pick(&all.filter(|row| is_any || row.state() == state).collect::<Vec<_>>())
}

fn save(picker: &mut Picker<'_>, row: store::Segment, files: &store::SegmentFiles) -> Option<SegmentCommand> {
    let old = SEGMENT_FILES.get_or_default(&picker.world.tables, &row.id).unwrap();
    Some(SegmentCommand::Save(Box::new(SaveSegment {
        segment_id: row.id,
        collection_id: row.collection_id,
        partition_id: row.partition_id,
        node: owner(picker, &row.vchannel)?,
        vchannel: row.vchannel,
        level: row.level,
        storage_version: row.storage_version,
        flushed: !picker.one_in(5),
        dropped: picker.one_in(20),
        unsorted: true,
        files: FilesChange::between(row.files_revision, &old, files),
        checkpoint: Some(position(picker)),
        start_positions: vec![(row.id, WalPosition { timestamp: TS, ..position(picker) })],
        manifest_path: String::new(),
    })))
}

pub fn segments(picker: &mut Picker<'_>) -> Option<Command> {
    let collection = picker.collection()?;
    let collection_id = collection.id;
    let partition_id = picker.partition_of(collection.id)?;
    // Streaming nodes take their ids from ranges that apply never uses.
    let segment_id = picker.ts.cast_signed();
    let vchannel = picker.pick(&collection.vchannels)?;
    let storage_version = if picker.one_in(10) { 3 } else { 2 };
    Some(Command::Segment(match picker.below(40) {
        0..=8 => {
            let created_by_streaming = true;
            let alloc = AllocSegment {
                segment_id,
                collection_id,
                partition_id,
                vchannel,
                storage_version,
                created_by_streaming,
            };
            let details = crate::state::data::segment::AllocDetails { schema_version: 1, manifest_path: String::new() };
            if storage_version == 3 {
                SegmentCommand::AllocWithDetails(AllocSegmentWithDetails { segment: alloc, details })
            } else {
                SegmentCommand::Alloc(alloc)
            }
        }
        9..=22 => {
            let row = segment(picker, SegmentState::Growing)?;
            let count = picker.pick(&[0, 7, ROWS, ROWS, ROWS])?;
            let files = rows(picker, count);
            save(picker, row, &files)?
        }
        23..=25 => {
            let partition_id = picker.pick(&[-1, partition_id])?;
            let level = SegmentLevel::L0.into();
            let row =
                store::Segment { id: segment_id, collection_id, partition_id, vchannel, level, ..Default::default() };
            let files = deletes(picker);
            save(picker, row, &files)?
        }
        26..=32 => checkpoint(picker, vchannel)?,
        33 | 34 => {
            let states = [SegmentState::Dropped, SegmentState::Sealed, SegmentState::Growing, SegmentState::Flushed];
            let indexed = picker.keys(&SEGMENT_INDEXES, 1).into_iter().map(|(segment, _)| segment);
            let segments = if picker.one_in(2) { indexed.collect() } else { picker.keys(&SEGMENTS, 2) };
            SegmentCommand::SetState(SetSegmentState { segments, state: picker.pick(&states)?.into() })
        }
        35 if picker.one_in(4) => SegmentCommand::DropChannel(DropChannel { vchannel }),
        36 | 37 => {
            let ((collection_id, partition_id), _) = picker.row(&SEGMENT_SWEEPS)?;
            SegmentCommand::SweepPartition(SweepPartition { collection_id, partition_id })
        }
        _ => SegmentCommand::SweepChannel(SweepChannel { vchannel: picker.row(&TRUNCATIONS)?.0 }),
    }))
}

fn output(picker: &mut Picker<'_>, task: &store::Task) -> Option<TaskOutput> {
    let count = picker.pick(&[0, ROWS, ROWS, ROWS, ROWS])?;
    let files = rows(picker, count).encode_to_vec();
    let storage_version = picker.pick(&[V2, V2, V2, V3])?;
    let content = SortedSegment { rows: count, storage_version, manifest_path: String::new(), files };
    Some(match task.kind() {
        TaskKind::Sort => TaskOutput::Sorted(content),
        TaskKind::Index => TaskOutput::Index(BuiltIndex {
            files: vec!["f".into()],
            disk_bytes: 1,
            memory_bytes: 2,
            engine_version: picker.below(2).cast_signed(),
            scalar_engine_version: 1,
        }),
        TaskKind::Merge | TaskKind::Cluster => {
            let made = |id| CompactedSegment { id, is_sorted: true, content: content.clone() };
            TaskOutput::Compacted((task.first_segment..).take(picker.below(3) as usize).map(made).collect())
        }
        TaskKind::L0Compaction => {
            let written = |id: &i64| WrittenDeletes { segment_id: *id, files: deletes(picker).encode_to_vec() };
            TaskOutput::Deletes(task.targets.iter().map(written).collect())
        }
        TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => TaskOutput::Statistics(Vec::new()),
    })
}

fn compaction(picker: &mut Picker<'_>) -> Option<CompactionSpec> {
    let first = segment(picker, SegmentState::Flushed)?;
    let place = |row: &store::Segment| (row.vchannel.clone(), row.partition_id, row.level, row.state, row.sorted);
    let alike = picker.rows(&SEGMENTS).into_iter().filter(|(_, row)| place(row) == place(&first));
    let inputs = picker.some(&alike.map(|(id, _)| id).collect::<Vec<_>>(), 3);
    let kind = match first.level() {
        SegmentLevel::L0 => TaskKind::L0Compaction,
        _ => picker.pick(&[TaskKind::Merge, TaskKind::Merge, TaskKind::Cluster])?,
    };
    let store::Segment { collection_id, partition_id, vchannel, .. } = first;
    let request = picker.row(&COMPACTIONS).filter(|_| picker.one_in(4)).map_or(0, |(id, _)| id);
    Some(CompactionSpec { kind: kind.into(), collection_id, partition_id, vchannel, inputs, max_bytes: 99, request })
}

pub fn tasks(picker: &mut Picker<'_>) -> Option<Command> {
    Some(Command::Task(match picker.below(24) {
        0 | 1 => TaskCommand::Compact(PlanCompactions { plans: vec![compaction(picker)?] }),
        2 => {
            let order = compaction(picker)?;
            TaskCommand::BeginCompaction(BeginCompaction { collection_id: order.collection_id, plans: vec![order] })
        }
        3 | 4 => {
            let ((collection_id, index_id), _) = picker.row(&INDEX_BACKFILLS)?;
            TaskCommand::Start(StartIndex { collection_id, index_id })
        }
        5 => TaskCommand::Statistics(QueueStatistics { segments: picker.keys(&SEGMENTS, 2) }),
        6 => {
            let store::Clustering { vchannel, partition_id, version, .. } = picker.row(&CLUSTERINGS)?.1;
            TaskCommand::EndClustering(EndClustering { vchannel, partition_id, version, has_statistics: true })
        }
        7 if picker.one_in(3) => TaskCommand::UseStorageV3(UseStorageV3),
        7 => TaskCommand::Configure(crate::state::data::task::TaskRules { files_per_scan: 1, ..Default::default() }),
        8 => match picker.row(&COMPACTIONS).filter(|(_, row)| row.deferred.is_some()) {
            Some((id, _)) => TaskCommand::EndDeferral(EndDeferral { id }),
            None => {
                let collection_id = picker.collection()?.id;
                TaskCommand::DeferCompaction(DeferCompaction { collection_id, ..Default::default() })
            }
        },
        _ => {
            let task = picker.row(&TASKS)?.1;
            task_step(picker, &task)?
        }
    }))
}

/// Usually advances a task by one step, and sometimes fails or reassigns it.
fn task_step(picker: &mut Picker<'_>, task: &store::Task) -> Option<TaskCommand> {
    let id = task.id;
    let attempt = picker.attempt(task.attempt);
    let reason = "r".to_owned();
    Some(match picker.below(20) {
        0 => TaskCommand::Fail(FailTask { id, attempt, reason }),
        1 => TaskCommand::Abandon(AbandonTask { id, attempt }),
        2 => TaskCommand::FailAttempt(FailAttempt { id, attempt, reason, is_final: picker.one_in(2) }),
        4.. if task.node != 0 => {
            let finish = FinishTask { id, attempt, output: output(picker, task)? };
            let updates = manifest_updates(picker, task);
            if updates.is_empty() {
                TaskCommand::Finish(finish)
            } else {
                TaskCommand::FinishWithManifests(FinishTaskWithManifests { task: finish, manifests: updates })
            }
        }
        _ => TaskCommand::Assign(AssignTask { id, node: 3, node_revision: 9, log_id_count: 10 }),
    })
}

/// Returns an update for each Storage V3 segment of the task. Some have an outdated base.
fn manifest_updates(picker: &mut Picker<'_>, task: &store::Task) -> Vec<ManifestUpdate> {
    let mut rows = picker.rows(&SEGMENTS);
    rows.retain(|(id, row)| row.is_v3() && (task.targets.contains(id) || task.segment_id == *id));
    let update = |(segment_id, row): (i64, store::Segment)| {
        let base = if picker.one_in(8) { "outdated".to_owned() } else { row.manifest_path };
        let new = ManifestPath { version: picker.ts.cast_signed(), base_path: "b".into() }.to_json();
        ManifestUpdate { segment_id, base, new }
    };
    rows.into_iter().map(update).collect()
}

pub fn imports(picker: &mut Picker<'_>) -> Option<Command> {
    let Some((job, row)) = picker.row(&IMPORT_JOBS).filter(|_| !picker.one_in(30)) else {
        let collection = picker.collection()?;
        let submit = imports::submit(&collection, &[picker.partition_of(collection.id)?]);
        let submit = SubmitImport { files: picker.some(&submit.files, 2), ..submit };
        if submit.files.len() > 1 {
            let key = IdempotencyKey::new("k", submit.files.iter().flatten(), &submit.partitions).ok()?;
            let once = SubmitImportOnce { submit, has_two_phases: false, key };
            return Some(Command::Import(ImportCommand::SubmitOnce(Box::new(once))));
        }
        return Some(Command::Import(ImportCommand::Submit(Box::new(submit))));
    };
    let tasks = IMPORT_TASKS.page(&picker.world.tables, &job, None, usize::MAX).unwrap();
    let open: Vec<_> = tasks.iter().map(|(_, task)| task).filter(|task| !task.done).collect();
    Some(Command::Import(match (picker.below(60), row.stage()) {
        (0, _) => ImportCommand::Fail(FailImport { job, reason: "r".into() }),
        (1, _) => ImportCommand::Retry(RetryImport { job, reason: "r".into() }),
        (2, _) => ImportCommand::Size(SizeImport { job, segment_bytes: 9 }),
        (3, _) => ImportCommand::Release(ReleaseImportTask { job, task: picker.pick(&tasks)?.0.1 }),
        (4..=8, ImportStage::Failed) | (4, _) | (_, ImportStage::Completed) => {
            ImportCommand::Purge(PurgeImport { job })
        }
        (_, ImportStage::Announced) => return deliver(picker),
        (_, ImportStage::Scanning | ImportStage::Writing) => {
            let task = picker.pick(&open)?;
            import_step(picker, &row, task)
        }
        (20.., ImportStage::Building) if picker.row(&TASKS).is_some() => return self::tasks(picker),
        (_, ImportStage::Building) => ImportCommand::Complete(CompleteImport { job }),
        (30.., _) => ImportCommand::Purge(PurgeImport { job }),
        _ => ImportCommand::Drop(DropImport { job }),
    }))
}

fn import_step(picker: &mut Picker<'_>, import_job: &store::ImportJob, row: &store::ImportTask) -> ImportCommand {
    let job = import_job.id;
    let task = row.id;
    let attempt = picker.attempt(row.attempt);
    if row.node == 0 || picker.one_in(8) {
        return ImportCommand::Assign(AssignImport { job, task, node: 3, node_revision: 9 });
    }
    if !row.writes {
        let place = |vchannel| store::ImportPlace { vchannel, partition: 0, bytes: 9 };
        let places: Vec<_> = (0..).take(import_job.vchannels.len()).map(place).collect();
        let rows = ROWS * places.len() as i64;
        let counted = |file: &store::ImportedFile| store::ImportedFile {
            rows,
            memory_bytes: 9,
            places: places.clone(),
            ..file.clone()
        };
        let files = store::ImportedFiles { files: row.files.iter().map(counted).collect() }.encode_to_vec();
        return ImportCommand::Scan(ScanImport { job, task, attempt, files });
    }
    let count = row.files.iter().map(|file| file.rows).sum::<i64>() / row.places.len().max(1) as i64;
    let files = rows(picker, count).encode_to_vec();
    let written = |id| WrittenSegment { id, rows: count, manifest_path: String::new(), files: files.clone() };
    let segments = (row.first_segment..).take(row.places.len()).map(written).collect();
    ImportCommand::Write(WriteImport { job, task, attempt, segments, is_last: !picker.one_in(4) })
}

pub fn garbage(picker: &mut Picker<'_>) -> Option<Command> {
    let collection_id = picker.collection().filter(|_| picker.one_in(3)).map_or(0, |row| row.id);
    let ticket = picker.name(&["s", "t"]);
    let run = picker.row(&RUNS).map_or(0, |(id, _)| id);
    let progress = GcProgress::default();
    Some(Command::Garbage(match picker.below(32) {
        0 => GarbageCommand::Pause(PauseGc { collection_id, ticket, for_ms: 60_000 }),
        1 => GarbageCommand::Resume(ResumeGc { collection_id, ticket }),
        2 if picker.one_in(3) => GarbageCommand::Hold(HoldGc { reason: "r".into() }),
        2 => GarbageCommand::RecordFindings(ScanFindings {
            run,
            foreign_files: picker.below(2).into(),
            ..ScanFindings::default()
        }),
        3 => GarbageCommand::Adopt(AdoptFiles),
        4 => GarbageCommand::Release(ReleaseGc),
        5..=9 => GarbageCommand::Request(RequestGc { dry: !picker.one_in(3) }),
        10..=13 => GarbageCommand::Begin(GcSchedule { interval_ms: 60_000, scan_interval_ms: 600_000 }),
        14 => GarbageCommand::Step(GcStep { run, progress, collections: vec![collection_id] }),
        15 if picker.one_in(2) => GarbageCommand::DamagedManifests(RecordDamagedManifests {
            segments: vec![(picker.row(&SEGMENTS)?.0, "r".into())],
        }),
        15 => GarbageCommand::Skipped(RecordSkippedKeys { run, keys: 2, examples: vec!["a//b".into()] }),
        16..=20 => GarbageCommand::End(EndGc { run, progress }),
        21..=27 => {
            let dropped = picker.rows(&SEGMENTS).into_iter().filter(|(_, row)| row.state() == SegmentState::Dropped);
            let segments =
                dropped.map(|(id, _)| id).chain(picker.keys(&SEGMENTS, 1)).take(SEGMENT_BATCH_SIZE).collect();
            GarbageCommand::Discard(DiscardRecords {
                segments,
                indexes: picker.keys(&SEGMENT_INDEXES, 9),
                drop_tolerance_ms: 5000,
            })
        }
        _ => GarbageCommand::Purge(PurgeRecords {
            segments: picker.keys(&DISCARDED_SEGMENTS, 9),
            indexes: picker.keys(&DISCARDED_INDEXES, 9),
            vchannels: picker.keys(&CHECKPOINTS, 3),
        }),
    }))
}
