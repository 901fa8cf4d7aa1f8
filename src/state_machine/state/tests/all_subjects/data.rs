//! Random commands about segments, the tasks of data nodes, imports and garbage collection.

use prost::Message;

use super::cluster::deliver;
use super::dice::Dice;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::data::{Binlog, FieldBinlog};
use crate::pb::store::{self, ImportStage, TaskKind};
use crate::state::garbage::*;
use crate::state::import::tables::{IMPORT_JOBS, IMPORT_TASKS};
use crate::state::import::*;
use crate::state::segment::*;
use crate::state::tables::*;
use crate::state::task::*;
use crate::state::testing::*;
use crate::state::{Command, limits};

/// Enough rows for an index.
const ROWS: i64 = limits::MIN_INDEXED_ROWS;

fn position(dice: &Dice<'_>) -> Position {
    Position { message_id: vec![1], timestamp: dice.ts, ..Position::default() }
}

fn group(dice: &Dice<'_>, field_id: i64, rows: i64) -> FieldBinlog {
    let (timestamp_from, timestamp_to, log_id) = (TS, dice.ts, dice.ts.cast_signed());
    let log = Binlog { entries_num: rows, timestamp_from, timestamp_to, log_size: 9, log_id, ..Binlog::default() };
    FieldBinlog { field_id, binlogs: vec![log], child_fields: vec![field_id], format: String::new() }
}

fn rows(dice: &Dice<'_>, rows: i64) -> store::SegmentFiles {
    store::SegmentFiles { binlogs: vec![group(dice, 100, rows), group(dice, 101, rows)], ..Default::default() }
}

fn deletes(dice: &Dice<'_>) -> store::SegmentFiles {
    store::SegmentFiles { deltalogs: vec![group(dice, 100, 5)], ..Default::default() }
}

fn owner(dice: &Dice<'_>, vchannel: &str) -> Option<i64> {
    Some(PCHANNEL_ROWS.get(&dice.world.tables, &vchannel.rsplit_once('_')?.0.to_owned()).unwrap()?.node?.server_id)
}

pub fn checkpoint(dice: &Dice<'_>, vchannel: String) -> Option<SegmentCommand> {
    let node = owner(dice, &vchannel)?;
    Some(SegmentCommand::Checkpoints(SaveCheckpoints { node, positions: vec![(vchannel, position(dice))] }))
}

/// Returns mostly a segment in this state, and sometimes any.
fn segment(dice: &mut Dice<'_>, state: SegmentState) -> Option<store::Segment> {
    let is_any = dice.one_in(8);
    let all = dice.rows(&SEGMENTS).into_iter().map(|(_, row)| row);
    dice.pick(&all.filter(|row| is_any || row.state() == state).collect::<Vec<_>>())
}

fn save(dice: &mut Dice<'_>, row: store::Segment, files: &store::SegmentFiles) -> Option<SegmentCommand> {
    let old = SEGMENT_FILES.get_or_default(&dice.world.tables, &row.id).unwrap();
    Some(SegmentCommand::Save(Box::new(SaveSegment {
        segment_id: row.id,
        collection_id: row.collection_id,
        partition_id: row.partition_id,
        node: owner(dice, &row.vchannel)?,
        vchannel: row.vchannel,
        level: row.level,
        storage_version: row.storage_version,
        flushed: !dice.one_in(5),
        dropped: dice.one_in(20),
        unsorted: true,
        files: FilesChange::between(row.files_revision, &old, files),
        saved: Some(position(dice)),
        begins: vec![(row.id, Position { timestamp: TS, ..position(dice) })],
        manifest_path: String::new(),
    })))
}

pub fn segments(dice: &mut Dice<'_>) -> Option<Command> {
    let collection = dice.collection()?;
    let (collection_id, partition_id) = (collection.id, dice.partition_of(collection.id)?);
    // Streaming nodes take their ids from ranges that apply never uses.
    let (segment_id, vchannel) = (dice.ts.cast_signed(), dice.pick(&collection.vchannels)?);
    let storage_version = if dice.one_in(10) { 3 } else { 2 };
    Some(Command::Segment(match dice.below(40) {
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
            let details = crate::state::segment::AllocDetails { schema_version: 1, manifest_path: String::new() };
            if storage_version == 3 {
                SegmentCommand::AllocWithDetails(alloc, details)
            } else {
                SegmentCommand::Alloc(alloc)
            }
        }
        9..=22 => {
            let (row, count) = (segment(dice, SegmentState::Growing)?, dice.pick(&[0, 7, ROWS, ROWS, ROWS])?);
            let files = rows(dice, count);
            save(dice, row, &files)?
        }
        23..=25 => {
            let (partition_id, level) = (dice.pick(&[-1, partition_id])?, SegmentLevel::L0.into());
            let row =
                store::Segment { id: segment_id, collection_id, partition_id, vchannel, level, ..Default::default() };
            let files = deletes(dice);
            save(dice, row, &files)?
        }
        26..=32 => checkpoint(dice, vchannel)?,
        33 | 34 => {
            let states = [SegmentState::Dropped, SegmentState::Sealed, SegmentState::Growing, SegmentState::Flushed];
            let indexed = dice.keys(&SEGMENT_INDEXES, 1).into_iter().map(|(segment, _)| segment);
            let segments = if dice.one_in(2) { indexed.collect() } else { dice.keys(&SEGMENTS, 2) };
            SegmentCommand::SetState(SetState { segments, state: dice.pick(&states)?.into() })
        }
        35 if dice.one_in(4) => SegmentCommand::DropChannel { vchannel },
        36 | 37 => {
            let ((collection_id, partition_id), _) = dice.row(&SEGMENT_SWEEPS)?;
            SegmentCommand::SweepPartition { collection_id, partition_id }
        }
        _ => SegmentCommand::SweepChannel { vchannel: dice.row(&TRUNCATIONS)?.0 },
    }))
}

fn output(dice: &mut Dice<'_>, task: &store::Task) -> Option<TaskOutput> {
    let count = dice.pick(&[0, ROWS, ROWS, ROWS, ROWS])?;
    let files = rows(dice, count).encode_to_vec();
    let content = SortedSegment { rows: count, storage_version: 2, manifest_path: String::new(), files };
    Some(match task.kind() {
        TaskKind::Sort => TaskOutput::Sorted(content),
        TaskKind::Index => TaskOutput::Index(BuiltIndex {
            files: vec!["f".into()],
            disk_bytes: 1,
            memory_bytes: 2,
            engine_version: dice.below(2).cast_signed(),
            scalar_engine_version: 1,
        }),
        TaskKind::Merge | TaskKind::Cluster => {
            let made = |id| CompactedSegment { id, is_sorted: true, content: content.clone() };
            TaskOutput::Compacted((task.first_segment..).take(dice.below(3) as usize).map(made).collect())
        }
        TaskKind::L0Compaction => {
            let written = |id: &i64| WrittenDeletes { segment_id: *id, files: deletes(dice).encode_to_vec() };
            TaskOutput::Deletes(task.targets.iter().map(written).collect())
        }
        TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => TaskOutput::Statistics(Vec::new()),
    })
}

fn compaction(dice: &mut Dice<'_>) -> Option<OrderCompaction> {
    let first = segment(dice, SegmentState::Flushed)?;
    let place = |row: &store::Segment| (row.vchannel.clone(), row.partition_id, row.level, row.state, row.sorted);
    let alike = dice.rows(&SEGMENTS).into_iter().filter(|(_, row)| place(row) == place(&first));
    let inputs = dice.some(&alike.map(|(id, _)| id).collect::<Vec<_>>(), 3);
    let kind = match first.level() {
        SegmentLevel::L0 => TaskKind::L0Compaction,
        _ => dice.pick(&[TaskKind::Merge, TaskKind::Merge, TaskKind::Cluster])?,
    };
    let store::Segment { collection_id, partition_id, vchannel, .. } = first;
    let request = dice.row(&COMPACTIONS).filter(|_| dice.one_in(4)).map_or(0, |(id, _)| id);
    Some(OrderCompaction { kind: kind.into(), collection_id, partition_id, vchannel, inputs, max_bytes: 99, request })
}

pub fn tasks(dice: &mut Dice<'_>) -> Option<Command> {
    Some(Command::Task(match dice.below(24) {
        0 | 1 => TaskCommand::Compact(vec![compaction(dice)?]),
        2 => {
            let order = compaction(dice)?;
            TaskCommand::BeginCompaction { collection_id: order.collection_id, orders: vec![order] }
        }
        3 | 4 => {
            let ((collection_id, index_id), _) = dice.row(&INDEX_STARTS)?;
            TaskCommand::Start { collection_id, index_id }
        }
        5 => TaskCommand::Statistics { segments: dice.keys(&SEGMENTS, 2) },
        6 => {
            let store::Clustering { vchannel, partition_id, version, .. } = dice.row(&CLUSTERINGS)?.1;
            TaskCommand::EndClustering(EndClustering { vchannel, partition_id, version, has_statistics: true })
        }
        7 => TaskCommand::Configure(crate::state::task::TaskRules { files_per_scan: 1, ..Default::default() }),
        8 => match dice.row(&COMPACTIONS).filter(|(_, row)| row.deferred.is_some()) {
            Some((id, _)) => TaskCommand::EndDeferral { id },
            None => {
                let collection_id = dice.collection()?.id;
                TaskCommand::DeferCompaction(DeferCompaction { collection_id, ..Default::default() })
            }
        },
        _ => {
            let task = dice.row(&TASKS)?.1;
            step_of(dice, &task)?
        }
    }))
}

/// Mostly takes the next step of a task, and sometimes lets it fail or gives it to another node.
fn step_of(dice: &mut Dice<'_>, task: &store::Task) -> Option<TaskCommand> {
    let (id, attempt, reason) = (task.id, dice.attempt(task.attempt), "r".to_owned());
    Some(match dice.below(20) {
        0 => TaskCommand::Fail { id, attempt, reason },
        1 => TaskCommand::GiveUp { id, attempt },
        2 => TaskCommand::FailAttempt(FailAttempt { id, attempt, reason, is_final: dice.one_in(2) }),
        4.. if task.node != 0 => TaskCommand::Finish(FinishTask { id, attempt, made: output(dice, task)? }),
        _ => TaskCommand::Assign(AssignTask { id, node: 3, node_revision: 9, logs: 10 }),
    })
}

pub fn imports(dice: &mut Dice<'_>) -> Option<Command> {
    let Some((job, row)) = dice.row(&IMPORT_JOBS).filter(|_| !dice.one_in(30)) else {
        let collection = dice.collection()?;
        let submit = imports::submit(&collection, &[dice.partition_of(collection.id)?]);
        let submit = SubmitImport { files: dice.some(&submit.files, 2), ..submit };
        return Some(Command::Import(ImportCommand::Submit(Box::new(submit))));
    };
    let tasks = IMPORT_TASKS.page(&dice.world.tables, &job, None, usize::MAX).unwrap();
    let open: Vec<_> = tasks.iter().map(|(_, task)| task).filter(|task| !task.done).collect();
    Some(Command::Import(match (dice.below(60), row.stage()) {
        (0, _) => ImportCommand::Fail { job, reason: "r".into() },
        (1, _) => ImportCommand::Retry { job, reason: "r".into() },
        (2, _) => ImportCommand::Size { job, segment_bytes: 9 },
        (3, _) => ImportCommand::Release { job, task: dice.pick(&tasks)?.0.1 },
        (4..=8, ImportStage::Failed) | (4, _) | (_, ImportStage::Completed) => ImportCommand::Forget { job },
        (_, ImportStage::Announced) => return deliver(dice),
        (_, ImportStage::Scanning | ImportStage::Writing) => {
            let task = dice.pick(&open)?;
            step_of_import(dice, &row, task)
        }
        (20.., ImportStage::Building) if dice.row(&TASKS).is_some() => return self::tasks(dice),
        (_, ImportStage::Building) => ImportCommand::Complete { job },
        (30.., _) => ImportCommand::Forget { job },
        _ => ImportCommand::Drop { job },
    }))
}

fn step_of_import(dice: &mut Dice<'_>, of: &store::ImportJob, row: &store::ImportTask) -> ImportCommand {
    let (job, task, attempt) = (of.id, row.id, dice.attempt(row.attempt));
    if row.node == 0 || dice.one_in(8) {
        return ImportCommand::Assign(AssignImport { job, task, node: 3, node_revision: 9 });
    }
    if !row.writes {
        let place = |vchannel| store::ImportPlace { vchannel, partition: 0, bytes: 9 };
        let places: Vec<_> = (0..).take(of.vchannels.len()).map(place).collect();
        let rows = ROWS * places.len() as i64;
        let counted = |file: &store::ImportedFile| store::ImportedFile {
            rows,
            memory_bytes: 9,
            places: places.clone(),
            ..file.clone()
        };
        let files = store::ImportedFiles { files: row.files.iter().map(counted).collect() }.encode_to_vec();
        return ImportCommand::Scan { job, task, attempt, files };
    }
    let count = row.files.iter().map(|file| file.rows).sum::<i64>() / row.places.len().max(1) as i64;
    let files = rows(dice, count).encode_to_vec();
    let written = |id| WrittenSegment { id, rows: count, manifest_path: String::new(), files: files.clone() };
    let segments = (row.first_segment..).take(row.places.len()).map(written).collect();
    ImportCommand::Write(WriteImport { job, task, attempt, segments, is_last: !dice.one_in(4) })
}

pub fn garbage(dice: &mut Dice<'_>) -> Option<Command> {
    let (collection_id, ticket) =
        (dice.collection().filter(|_| dice.one_in(3)).map_or(0, |row| row.id), dice.name(&["s", "t"]));
    let (run, progress) = (dice.row(&RUNS).map_or(0, |(id, _)| id), Progress::default());
    Some(Command::Garbage(match dice.below(32) {
        0 => GarbageCommand::Pause { collection_id, ticket, for_ms: 60_000 },
        1 => GarbageCommand::Resume { collection_id, ticket },
        2 if dice.one_in(3) => GarbageCommand::Hold { reason: "r".into() },
        2 => GarbageCommand::Found(Findings { run, foreign_files: dice.below(2).into(), ..Findings::default() }),
        3 => GarbageCommand::Adopt,
        4 => GarbageCommand::Release,
        5..=9 => GarbageCommand::Ask { dry: !dice.one_in(3) },
        10..=13 => GarbageCommand::Begin(Schedule { interval_ms: 60_000, scan_interval_ms: 600_000 }),
        14 => GarbageCommand::Step(Step { run, progress, collections: vec![collection_id] }),
        15 => GarbageCommand::Skipped { run, keys: 2, examples: vec!["a//b".into()] },
        16..=20 => GarbageCommand::End { run, progress },
        21..=27 => {
            let dropped = dice.rows(&SEGMENTS).into_iter().filter(|(_, row)| row.state() == SegmentState::Dropped);
            let segments = dropped.map(|(id, _)| id).chain(dice.keys(&SEGMENTS, 1)).take(SEGMENTS_AT_ONCE).collect();
            GarbageCommand::Discard(Discard {
                segments,
                indexes: dice.keys(&SEGMENT_INDEXES, 9),
                drop_tolerance_ms: 5000,
            })
        }
        _ => GarbageCommand::Forget(Forget {
            segments: dice.keys(&DISCARDED_SEGMENTS, 9),
            indexes: dice.keys(&DISCARDED_INDEXES, 9),
            vchannels: dice.keys(&CHECKPOINTS, 3),
        }),
    }))
}
