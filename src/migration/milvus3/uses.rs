//! Finds the features that the old cluster has used, and after which nodes of Milvus 2.6 would misread its data.

use std::collections::BTreeSet;

use roost_core::pb::data::{ImportJob, SegmentInfo};
use roost_core::pb::index::SegmentIndex;
use roost_core::pb::migration::record::Subject;
use roost_core::state::param_key::MAX_FIELD_ID;
use roost_core::state::system_field::FIRST_USER_ID;
use roost_core::state::worker::Feature;
use roost_core::state::{features_of_properties, features_of_schema, file_resource, index_kind, pairs};

use crate::catalogue::{Catalogue, Known};
use crate::cluster::Logs;
use crate::data::{has_two_phases, path};
use crate::{Meta, Records, Report, Result};

/// The newest formats of vector and scalar indexes that 3.0 writes as nodes of Milvus 2.6 read them.
const VECTOR_VERSION: i32 = 9;
const SCALAR_VERSION: i32 = 3;

pub(super) fn import(
    meta: &Meta<'_>,
    catalogue: &Catalogue,
    logs: &Logs,
    records: &mut dyn Records,
    report: &mut Report,
) -> Result<()> {
    let mut used = of_data(meta)?;
    for known in catalogue.collections.values() {
        used.extend(of_collection(known)?);
    }
    if logs.are_below_root(meta)? {
        used.push(Feature::LogBelowRootPath);
    }
    let names: BTreeSet<&str> = used.into_iter().map(Feature::name).collect();
    if !names.is_empty() {
        let all = Vec::from_iter(names.iter().copied()).join(", ");
        report.changed.add(format!("Roost gives nodes of Milvus 2.6 no work, because the cluster has used: {all}"));
    }
    names.into_iter().try_for_each(|name| records.add(Subject::FirstUse(name.to_owned())))
}

fn of_collection(known: &Known) -> Result<Vec<Feature>> {
    let schema = known.row.decoded_schema()?;
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let ids = schema.fields.iter().chain(members).map(|field| field.field_id);
    let ids: BTreeSet<i64> = ids.chain(schema.struct_array_fields.iter().map(|parent| parent.field_id)).collect();
    // The ids of fields have no gaps, unless one was dropped.
    let last_id = known.row.properties.iter().find(|property| property.key == MAX_FIELD_ID);
    let last_id = last_id.and_then(|property| property.value.parse::<i64>().ok()).unwrap_or(0);
    let signs = [
        (Feature::DropField, (FIRST_USER_ID..=last_id).any(|id| !ids.contains(&id))),
        // Milvus does not store the ids of the resources of fields that were added or changed.
        (Feature::FileResourcesInSchema, !file_resource::named_in(&schema).is_empty()),
        (Feature::NewIndexKind, known.indexes.values().any(|index| index_kind::needs_3(&schema, index))),
    ];
    let mut used = features_of_schema(&schema);
    used.extend(features_of_properties(&pairs(&known.row.properties)));
    used.extend(signs.into_iter().filter_map(|(feature, is_used)| is_used.then_some(feature)));
    Ok(used)
}

fn of_data(meta: &Meta<'_>) -> Result<Vec<Feature>> {
    let is_new = |build: SegmentIndex| {
        build.current_index_version > VECTOR_VERSION || build.current_scalar_index_version > SCALAR_VERSION
    };
    // Milvus 3.0 commits every import, also by itself.
    let has_commit = any(meta, path::SEGMENTS, |segment: SegmentInfo| segment.commit_timestamp != 0)?
        || any(meta, path::IMPORT_JOBS, |job: ImportJob| has_two_phases(&job))?;
    let signs =
        [(Feature::TwoPhaseImport, has_commit), (Feature::NewIndexVersion, any(meta, path::SEGMENT_INDEXES, is_new)?)];
    Ok(signs.into_iter().filter_map(|(feature, is_used)| is_used.then_some(feature)).collect())
}

fn any<M: prost::Message + Default>(meta: &Meta<'_>, folder: &str, is_meant: impl Fn(M) -> bool) -> Result<bool> {
    for entry in meta.scan(folder) {
        if is_meant(entry?.decode()?) {
            return Ok(true);
        }
    }
    Ok(false)
}
