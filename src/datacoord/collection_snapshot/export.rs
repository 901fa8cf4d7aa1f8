//! Writes a bundle: the segments' files, their descriptions, and last the metadata file. Every attempt writes the same
//! files, and skips those that exist. Nothing in the target is deleted.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use futures::future::try_join_all;
use roost_platform::objects::StorageClient;
use roost_platform::objects::bundle::{
    FILES_DIR, FORMAT_VERSION, FileSizes, SnapshotFiles, encode_metadata, encode_segment,
};
use roost_platform::objects::copier::{CopyError, FileCopier};
use roost_platform::objects::files::{SegmentPath, join_root};
use roost_platform::objects::manifest::ManifestFile;
use roost_state_machine::pb::data::{SnapshotLayout, SnapshotMetadata, StorageV2SegmentManifest};
use roost_state_machine::pb::store;
use roost_state_machine::state::data::collection_snapshot::{ExportProgress, SnapshotView};
use roost_state_machine::state::data::segment::ManifestPath;

use super::attempts::{CONCURRENT_FILES, JobSlot, commit, refused, retry_file};
use super::by_id::{describe_collection, snapshot_info};
use super::leader_copy::CopyPlan;
use super::location;
use crate::context::TermContext;
use crate::to_index_info;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);

struct Export {
    job: store::ExportJob,
    snapshot: store::CollectionSnapshot,
    definition: store::SnapshotDefinition,
    members: Vec<store::SnapshotSegment>,
}

struct CopiedFiles {
    by_segment: BTreeMap<i64, Vec<String>>,
    sizes: BTreeMap<String, u64>,
}

impl CopiedFiles {
    fn sizes_of(&self, segment_id: i64) -> FileSizes {
        let names = self.by_segment.get(&segment_id).into_iter().flatten();
        FileSizes(names.filter_map(|name| Some((name.clone(), *self.sizes.get(name)?))).collect())
    }
}

fn files_of(job: &store::ExportJob) -> SnapshotFiles {
    SnapshotFiles { collection_id: job.collection_id, id: job.snapshot_id }
}

/// It has the form of the caller's target, with which milvus-backup compares it.
pub(crate) fn metadata_uri(job: &store::ExportJob) -> String {
    format!("{}/{}", job.uri, files_of(job).metadata())
}

pub(super) async fn run(ctx: &TermContext, job: i64, _slot: JobSlot<'_>) -> Result<(), CopyError> {
    let export = ctx.leader.read(move |view| Export::read(SnapshotView::new(view.as_ref()), job)).await?;
    let Some(mut export) = export else { return Ok(()) };
    export.sort_channels();
    let config = ctx.config.get();
    let target = location::of_root(&config, &export.job.uri, &export.job.spec).map_err(refused)?;
    let copier = FileCopier::connect(&config.object_storage, &target).await?;
    let mut plan = CopyPlan::new(&copier.source, export.members.iter().zip(&export.members).collect()).await?;
    let mut progress = ExportProgress { job, files: plan.file_count(), ..ExportProgress::default() };
    let mut files = CopiedFiles { by_segment: std::mem::take(&mut plan.by_segment), sizes: BTreeMap::new() };
    let mut copies = plan.copy(&copier, FILES_DIR);
    let mut reported = Instant::now();
    while let Some((name, bytes)) = copies.try_next().await? {
        files.sizes.insert(name, bytes);
        progress.copied_files += 1;
        progress.copied_bytes = progress.copied_bytes.saturating_add(bytes);
        if reported.elapsed() >= REPORT_INTERVAL {
            commit(ctx, progress).await?;
            reported = Instant::now();
        }
    }
    let described_bytes = export.describe(&copier.target, target.root(), &files).await?;
    let copied_bytes = progress.copied_bytes.saturating_add(described_bytes);
    commit(ctx, ExportProgress { copied_bytes, is_complete: true, ..progress }).await
}

impl Export {
    fn read(snapshots: SnapshotView<'_>, id: i64) -> io::Result<Option<Self>> {
        let Some(job) = snapshots.export(id)?.filter(|job| !job.has_ended()) else { return Ok(None) };
        let Some(snapshot) = snapshots.get(job.snapshot_id)? else { return Ok(None) };
        let mut members = Vec::new();
        snapshots.for_each_segment(snapshot.id, |member| {
            members.extend(member.segment.is_some().then_some(member));
            Ok(())
        })?;
        Ok(Some(Export { job, definition: snapshots.definition(snapshot.id)?, snapshot, members }))
    }

    /// Milvus takes the order of the channels' names for that of the shards, so the shards get them in that order.
    fn sort_channels(&mut self) {
        let Some(collection) = &mut self.definition.collection else { return };
        let old = collection.vchannels.clone();
        collection.vchannels.sort();
        let segments = self.members.iter_mut().flat_map(|member| &mut member.segment).map(|row| &mut row.vchannel);
        for name in segments.chain(self.snapshot.positions.iter_mut().map(|position| &mut position.channel_name)) {
            if let Some((_, new)) = old.iter().zip(&collection.vchannels).find(|(old, _)| *old == name) {
                name.clone_from(new);
            }
        }
    }

    /// Writes the files that describe the others, and returns their size. `root` is the key of the bundle's root.
    async fn describe(&self, store: &StorageClient, root: &str, copied: &CopiedFiles) -> Result<u64, CopyError> {
        let write = |name: String, content: Result<Vec<u8>, String>| async move {
            let content = content.map_err(CopyError::Permanent)?;
            retry_file(|| store.write_whole(&name, &content)).await
        };
        let files = files_of(&self.job);
        let data_root = join_root(root, FILES_DIR);
        let mut metadata = self.metadata()?;
        let mut bytes = 0;
        for chunk in self.members.chunks(CONCURRENT_FILES) {
            let mut writes = Vec::new();
            for member in chunk {
                let Some(segment) = &member.segment else { continue };
                let name = format!("{}{}.avro", files.segments_dir(), segment.id);
                metadata.manifest_list.push(join_root(root, &name));
                metadata.segment_ids.push(segment.id);
                metadata.build_ids.extend(member.indexes.iter().map(|index| index.build_id));
                if segment.has_manifest() {
                    let base_path = join_root(&data_root, &SegmentPath::of(segment).insert_dir());
                    let manifest =
                        ManifestPath { version: ManifestFile::of(segment)?.path().version, base_path }.to_json();
                    metadata
                        .storagev2_manifest_list
                        .push(StorageV2SegmentManifest { segment_id: segment.id, manifest });
                }
                let sizes = copied.sizes_of(segment.id).encode();
                writes.push(write(join_root(FILES_DIR, &FileSizes::file(segment.id)), sizes));
                writes.push(write(name, encode_segment(member, &data_root, &self.definition.indexes)));
            }
            bytes += try_join_all(writes).await?.iter().sum::<u64>();
        }
        Ok(bytes + write(files.metadata(), encode_metadata(metadata)).await?)
    }

    /// Returns the metadata without the segments.
    fn metadata(&self) -> io::Result<SnapshotMetadata> {
        let store::SnapshotDefinition { collection, partitions, indexes } = self.definition.clone();
        let snapshot = store::CollectionSnapshot { pins: Vec::new(), ..self.snapshot.clone() };
        Ok(SnapshotMetadata {
            format_version: FORMAT_VERSION,
            snapshot_info: Some(snapshot_info(snapshot, metadata_uri(&self.job))),
            collection: Some(describe_collection(collection.unwrap_or_default(), partitions)?),
            indexes: indexes.into_iter().map(to_index_info).collect(),
            layout: SnapshotLayout::SelfContained.into(),
            ..SnapshotMetadata::default()
        })
    }
}
