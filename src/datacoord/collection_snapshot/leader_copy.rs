//! The tasks of restores that the leader copies itself: those of bundles, moments, Storage V3 and a local store. It
//! deletes nothing, so a new leader continues with the same targets and skips the files that exist.

use std::collections::BTreeMap;
use std::io;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use roost_config::StorageKind;
use roost_platform::objects::StorageClient;
use roost_platform::objects::bundle::{FileSizes, recorded_files};
use roost_platform::objects::copier::{CopyError, FileCopier};
use roost_platform::objects::files::{SegmentPath, join_root};
use roost_platform::objects::manifest::ManifestFile;
use roost_state_machine::pb::store::{self, RestoreStage, SnapshotSegment};
use roost_state_machine::state::View;
use roost_state_machine::state::data::collection_snapshot::{ClaimCopy, FinishCopy, LEADER_NODE, SnapshotView};
use tokio::sync::Semaphore;

use super::attempts::{CONCURRENT_FILES, JobSlot, commit, refused, retry_file, retry_or_fail};
use super::location;
use crate::context::TermContext;

/// Maps each target to its source. Segments may share LOB files.
#[derive(Default)]
pub(super) struct CopyPlan {
    files: BTreeMap<String, String>,
    /// Copied last, so that a manifest never lists a file that is missing.
    manifests: BTreeMap<String, String>,
    /// The sources of each segment.
    pub by_segment: BTreeMap<i64, Vec<String>>,
}

impl CopyPlan {
    /// Plans the copies for pairs of source and target.
    pub async fn new(
        store: &StorageClient,
        pairs: Vec<(&SnapshotSegment, &SnapshotSegment)>,
    ) -> Result<Self, CopyError> {
        let mut plan = CopyPlan::default();
        for chunk in pairs.chunks(CONCURRENT_FILES) {
            let plan_segment = |&(source, target)| retry_file(move || Self::of_segment(store, source, target));
            let parts: Vec<_> = chunk.iter().map(plan_segment).collect();
            for (part, (source, _)) in futures::future::try_join_all(parts).await?.into_iter().zip(chunk) {
                let names: Vec<String> = part.files.values().chain(part.manifests.values()).cloned().collect();
                plan.by_segment.extend(source.segment.as_ref().map(|segment| (segment.id, names)));
                plan.files.extend(part.files);
                plan.manifests.extend(part.manifests);
            }
        }
        Ok(plan)
    }

    async fn of_segment(
        store: &StorageClient,
        source: &SnapshotSegment,
        target: &SnapshotSegment,
    ) -> Result<Self, CopyError> {
        let files = recorded_files(target).into_iter().zip(recorded_files(source)).collect();
        let mut plan = CopyPlan { files, ..CopyPlan::default() };
        let (Some(old), Some(new)) = (&source.segment, &target.segment) else { return Ok(plan) };
        if old.manifest_path.is_empty() {
            return Ok(plan);
        }
        if !old.is_v3() {
            return Err(CopyError::Permanent(format!(
                "Roost cannot copy the segment {}, which has a manifest",
                old.id
            )));
        }
        let names = ManifestFile::of(old)?.listed_files(store).await?;
        plan.manifests.extend(plan.files.remove_entry(&ManifestFile::of(new)?.name()));
        let from = SegmentPath::of(old).insert_dir();
        let to = SegmentPath::of(new).insert_dir();
        for name in names {
            // LOB files lie in the partition's directory.
            let (from, to) = if name.starts_with(&from) { (&*from, &*to) } else { (parent(&from), parent(&to)) };
            plan.files.insert(name.replacen(from, to, 1), name);
        }
        Ok(plan)
    }

    pub fn file_count(&self) -> u64 {
        (self.files.len() + self.manifests.len()) as u64
    }

    /// Copies into the target's directory `dir`, and yields the source and the size of each file. The caller must stop
    /// at an error.
    pub fn copy<'c>(self, copier: &'c FileCopier, dir: &'c str) -> BoxStream<'c, Result<(String, u64), CopyError>> {
        let copy = move |(to, from): (String, String)| async move {
            let to = join_root(dir, &to);
            let size = retry_file(|| copier.copy(&from, &to)).await?;
            Ok((from, size))
        };
        let copy_all =
            |files: BTreeMap<String, String>| stream::iter(files).map(copy).buffer_unordered(CONCURRENT_FILES);
        copy_all(self.files).chain(copy_all(self.manifests)).boxed()
    }

    /// Reads the sizes that the sources had when they were exported.
    async fn exported_sizes(&self, bundle: &StorageClient) -> Result<FileSizes, CopyError> {
        let read = |id: i64| retry_file(move || FileSizes::read(bundle, id));
        let ids: Vec<i64> = self.by_segment.keys().copied().collect();
        let lists: Vec<_> = stream::iter(ids).map(read).buffer_unordered(CONCURRENT_FILES).try_collect().await?;
        Ok(FileSizes(lists.into_iter().flat_map(|list| list.0).collect()))
    }
}

fn parent(dir: &str) -> &str {
    dir.rsplit_once('/').unwrap_or_default().0
}

struct CopyWork {
    attempt: i64,
    /// Otherwise a data node can copy the files.
    is_for_leader: bool,
    /// A data node ends the task.
    awaits_trim: bool,
    bundle: Option<store::BundleSource>,
    /// Sources and targets.
    pairs: Vec<(SnapshotSegment, SnapshotSegment)>,
}

/// Returns false if the task is left for a data node: at once, or when there is a copy to trim.
pub(super) async fn run(ctx: &TermContext, job: i64, task: u64, slots: &Semaphore) -> bool {
    // After an error, the attempt reads again.
    if let Ok(None) = load_task(ctx, job, task).await {
        return false;
    }
    retry_or_fail(ctx, job, slots, |slot| attempt(ctx, job, task, slot)).await.unwrap_or(true)
}

async fn load_work(ctx: &TermContext, job: i64, task: u64) -> io::Result<Option<CopyWork>> {
    let kind = ctx.config.get().object_storage.kind;
    ctx.leader.read(move |view| read_task(view, job, task, kind)).await
}

/// Returns `None` if the task is done, or if a data node can copy it.
async fn load_task(ctx: &TermContext, job: i64, task: u64) -> io::Result<Option<CopyWork>> {
    Ok(load_work(ctx, job, task).await?.filter(|work| work.is_for_leader))
}

/// Checks the files that a data node has reported as copied. Its store may only have accepted the copies.
pub(super) async fn verify(ctx: &TermContext, job: i64, task: u64) -> Result<(), CopyError> {
    let Some(work) = load_work(ctx, job, task).await? else { return Ok(()) };
    let config = ctx.config.get();
    let copier = &FileCopier::connect(&config.object_storage, &config.object_storage).await?;
    let pairs = work.pairs.iter().map(|(source, target)| (source, target)).collect();
    let plan = CopyPlan::new(&copier.source, pairs).await?;
    let verify = |(to, from): (String, String)| async move { retry_file(|| copier.verify(&from, &to)).await };
    stream::iter(plan.files).map(verify).buffer_unordered(CONCURRENT_FILES).try_collect().await
}

async fn attempt(ctx: &TermContext, job: i64, task: u64, _slot: JobSlot<'_>) -> Result<bool, CopyError> {
    if load_task(ctx, job, task).await?.is_none() {
        return Ok(false);
    }
    commit(ctx, ClaimCopy { job, task }).await?;
    let Some(CopyWork { attempt, awaits_trim, bundle, pairs, .. }) = load_task(ctx, job, task).await? else {
        return Ok(true);
    };
    let config = ctx.config.get();
    let mut source = config.object_storage.clone();
    if let Some(bundle) = &bundle {
        (source, _) = location::of_metadata(&config, &bundle.uri, &bundle.spec).map_err(refused)?;
        source.root_path = join_root(source.root(), &bundle.files_dir);
    }
    let copier = FileCopier::connect(&source, &config.object_storage).await?;
    let pairs = pairs.iter().map(|(source, target)| (source, target)).collect();
    let plan = CopyPlan::new(&copier.source, pairs).await?;
    let sizes = if bundle.is_some() { Some(plan.exported_sizes(&copier.source).await?) } else { None };
    let sizes = sizes.as_ref();
    let store = &copier.source;
    let check = |(name, size): (String, u64)| async move {
        let Some(sizes) = sizes else { return Ok(()) };
        retry_file(|| sizes.check(store, &name, size)).await
    };
    plan.copy(&copier, "").try_for_each_concurrent(CONCURRENT_FILES, check).await?;
    if awaits_trim {
        return Ok(false);
    }
    commit(ctx, FinishCopy { job, task, attempt }).await.map(|()| true)
}

/// Returns `None` if the task is done.
fn read_task(view: &View<'_>, job: i64, number: u64, kind: StorageKind) -> io::Result<Option<CopyWork>> {
    let snapshots = SnapshotView::new(view.as_ref());
    let task = snapshots.task(job, number)?.filter(|task| !task.done);
    let job = snapshots.job(job)?.filter(|job| job.stage() == RestoreStage::Copying);
    let Some((job, task)) = job.zip(task) else { return Ok(None) };
    let bundle = snapshots.get(job.snapshot_id)?.and_then(|snapshot| snapshot.bundle);
    // A data node drops the leading slash of a target, writes below its working directory, and reports success.
    let mut is_for_leader = bundle.is_some() || kind == StorageKind::Local;
    // Those of Milvus 2.6 cannot copy at all.
    is_for_leader |= job.at_ms != 0;
    let mut pairs = Vec::new();
    for id in &task.sources {
        let source = snapshots.source(&job, &task, *id)?;
        is_for_leader |= source.segment.as_ref().is_some_and(store::Segment::is_v3);
        if let Some(copy) = task.copies.iter().find(|copy| copy.source == *id) {
            let target = read_target(view, &source, copy)?;
            pairs.push((source, target));
        }
    }
    let awaits_trim = task.awaits_trim();
    is_for_leader &= !awaits_trim || task.node == LEADER_NODE;
    Ok(Some(CopyWork { attempt: task.attempt, is_for_leader, awaits_trim, bundle, pairs }))
}

fn read_target(view: &View<'_>, source: &SnapshotSegment, copy: &store::SegmentCopy) -> io::Result<SnapshotSegment> {
    // The record of an index is gone if a client has dropped that index since.
    let index = |old: &store::SegmentIndex| store::SegmentIndex {
        segment_id: copy.target,
        partition_id: copy.partition_id,
        build_id: copy.builds.get(&old.build_id).copied().unwrap_or_default(),
        ..old.clone()
    };
    Ok(SnapshotSegment {
        segment: view.segments().get(copy.target)?,
        files: Some(view.segments().files(copy.target)?),
        indexes: source.indexes.iter().map(index).collect(),
        ..SnapshotSegment::default()
    })
}
