//! Detects the Milvus 3.0 features that the source cluster has used, and whose data 2.6 nodes would misread.

use std::collections::BTreeSet;

use roost_state_machine::pb::common::SegmentState;
use roost_state_machine::pb::data::{ImportJob, SegmentInfo};
use roost_state_machine::pb::index::SegmentIndex;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::state::catalog::{file_resource, index_kind};
use roost_state_machine::state::cluster::worker::Feature;
use roost_state_machine::state::data::segment::V3;
use roost_state_machine::state::{has_dropped_field, has_text_field, property_features, schema_features, to_pairs};

use crate::catalog::{Catalog, LiveCollection};
use crate::cluster::Wals;
use crate::data::{is_two_phase, path};
use crate::{MetaKv, MigrationReport, RecordSink, Result};

pub(super) fn import(
    meta: &MetaKv<'_>,
    catalog: &Catalog,
    wals: &Wals,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<()> {
    let mut used = data_features(meta)?;
    for collection in catalog.collections.values() {
        used.extend(collection_features(collection)?);
    }
    if wals.has_keys_under_root(meta)? {
        used.push(Feature::WalUnderRootPath);
    }
    let names: BTreeSet<&str> = used.into_iter().map(Feature::name).collect();
    if !names.is_empty() {
        let list = Vec::from_iter(names.iter().copied()).join(", ");
        report.changed.add(format!("Roost gives nodes of Milvus 2.6 no work, because the cluster has used: {list}"));
    }
    names.into_iter().try_for_each(|name| records.add(Subject::FirstUse(name.to_owned())))
}

fn collection_features(collection: &LiveCollection) -> Result<Vec<Feature>> {
    let schema = collection.row.decoded_schema()?;
    let checks = [
        (Feature::DropField, has_dropped_field(&schema, &collection.row.properties)),
        (Feature::StorageV3, has_text_field(&schema)),
        // Check by name: Milvus does not store resource ids for fields that were added or altered.
        (Feature::FileResourcesInSchema, !file_resource::names_in_schema(&schema).is_empty()),
        (Feature::NewIndexKind, collection.indexes.values().any(|index| index_kind::needs_milvus_3(&schema, index))),
    ];
    let mut used = schema_features(&schema);
    used.extend(property_features(&to_pairs(&collection.row.properties)));
    used.extend(checks.into_iter().filter_map(|(feature, is_used)| is_used.then_some(feature)));
    Ok(used)
}

fn data_features(meta: &MetaKv<'_>) -> Result<Vec<Feature>> {
    let is_new = |build: SegmentIndex| {
        index_kind::has_new_version(build.current_index_version, build.current_scalar_index_version)
    };
    let is_v3 = |segment: SegmentInfo| segment.storage_version >= V3 && segment.state() != SegmentState::Dropped;
    // Milvus 3.0 commits every bulk import, either on request or automatically.
    let has_commit = any(meta, path::SEGMENTS, |segment: SegmentInfo| segment.commit_timestamp != 0)?
        || any(meta, path::IMPORT_JOBS, |job: ImportJob| is_two_phase(&job))?;
    let checks = [
        (Feature::StorageV3, any(meta, path::SEGMENTS, is_v3)?),
        (Feature::TwoPhaseImport, has_commit),
        (Feature::NewIndexVersion, any(meta, path::SEGMENT_INDEXES, is_new)?),
    ];
    Ok(checks.into_iter().filter_map(|(feature, is_used)| is_used.then_some(feature)).collect())
}

fn any<M: prost::Message + Default>(meta: &MetaKv<'_>, prefix: &str, matches: impl Fn(M) -> bool) -> Result<bool> {
    for entry in meta.scan(prefix) {
        if matches(entry?.decode()?) {
            return Ok(true);
        }
    }
    Ok(false)
}
