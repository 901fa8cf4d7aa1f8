//! Names the features of Milvus 3.0 that Roost does not serve. Segments of Storage V3 are refused with the others.
//!
//! The messages here are the parts of Milvus' own that tell of such a feature.

use std::collections::BTreeSet;

use prost::Message;
use roost_core::pb::data::{CompactionTask, CompactionTaskState};
use roost_core::pb::index::SegmentIndex;
use roost_core::pb::schema::{DataType, FieldSchema};
use roost_core::state::switch;

use super::RESTORES;
use crate::catalogue::{self, Catalogue, Known};
use crate::{Meta, Report, Result, data};

/// `BumpSchemaVersionCompaction`, which computes the output of a new function for old rows.
const BACKFILL: i32 = 12;
/// The types Mol, Date, Time and Decimal.
const NEWER_TYPES: std::ops::RangeInclusive<i32> = 27..=30;
/// The states Pending and Executing of a restore.
const RESTORING: [i32; 2] = [1, 2];
const COPY: &str = "copy its rows into a collection without that, and drop it";

/// Of `etcd.CollectionInfo`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Collection {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(message, optional, tag = "2")]
    pub schema: Option<Source>,
}

/// Of `schema.CollectionSchema`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Source {
    #[prost(string, tag = "11")]
    pub external_source: String,
}

/// Of `schema.FieldSchema`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Field {
    #[prost(string, tag = "17")]
    pub external_field: String,
}

/// Of `index.SegmentIndex`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Build {
    #[prost(int32, tag = "22")]
    pub store_path_version: i32,
}

/// Of `data.CopySegmentJob`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Restore {
    #[prost(string, tag = "4")]
    pub collection_name: String,
    #[prost(int32, tag = "5")]
    pub state: i32,
}

pub(super) fn check(meta: &Meta<'_>, catalogue: &Catalogue, report: &mut Report) -> Result<()> {
    let mut refuse = |ids: BTreeSet<i64>, why: &str| {
        for known in ids.iter().filter_map(|id| catalogue.collections.get(id)) {
            let database = catalogue.databases.get(&known.row.database_id).map_or("", |database| &database.name);
            report.refusals.add(format!("collection {database}.{}: {why}", known.row.name));
        }
    };
    let having = |has: fn(&Known) -> bool| {
        catalogue.collections.iter().filter(|(_, known)| has(known)).map(|(id, _)| *id).collect::<BTreeSet<i64>>()
    };
    refuse(external(meta)?, "Roost does not support external collections: drop it; the files of its source stay");
    refuse(having(has_text), &format!("Roost does not support fields of the type TEXT: {COPY}"));
    refuse(having(has_newer_type), &format!("Roost does not support the types Mol, Date, Time and Decimal: {COPY}"));
    refuse(having(has_row_security), "Roost does not support row-level security: remove the property rls.enabled");
    refuse(backfilled(meta)?, &format!("Roost does not support the backfill of a function's output: {COPY}"));
    let paths = "Roost does not support index files below index_v1";
    let cure = "set dataCoord.index.storePathVersion to 0, and drop and create its indexes";
    refuse(with_new_index_paths(meta, catalogue)?, &format!("{paths}: {cure}"));
    restores(meta, report)
}

fn has_field(known: &Known, is_meant: impl Fn(&FieldSchema) -> bool) -> bool {
    let schema = known.row.decoded_schema().unwrap_or_default();
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    schema.fields.iter().chain(members).any(is_meant)
}

fn has_text(known: &Known) -> bool {
    has_field(known, |field| field.data_type == i32::from(DataType::Text))
}

fn has_newer_type(known: &Known) -> bool {
    has_field(known, |field| NEWER_TYPES.contains(&field.data_type) || NEWER_TYPES.contains(&field.element_type))
}

fn has_row_security(known: &Known) -> bool {
    let mut switches = known.row.properties.iter().filter(|property| property.key == "rls.enabled");
    switches.any(|property| switch(&property.value.to_lowercase()) == Some(true))
}

/// An external collection may get its source later than its fields.
fn external(meta: &Meta<'_>) -> Result<BTreeSet<i64>> {
    let mut ids = BTreeSet::new();
    for entry in meta.scan(catalogue::path::COLLECTIONS) {
        let Collection { id, schema } = entry?.decode()?;
        ids.extend(schema.filter(|schema| !schema.external_source.is_empty()).map(|_| id));
    }
    for entry in meta.scan(catalogue::path::FIELDS) {
        let entry = entry?;
        if !entry.decode::<Field>()?.external_field.is_empty() {
            ids.extend(entry.ids::<1>()?);
        }
    }
    Ok(ids)
}

fn backfilled(meta: &Meta<'_>) -> Result<BTreeSet<i64>> {
    let mut ids = BTreeSet::new();
    for entry in meta.scan(data::path::COMPACTIONS) {
        let task: CompactionTask = entry?.decode()?;
        if task.r#type == BACKFILL && task.state() != CompactionTaskState::Cleaned {
            ids.insert(task.collection_id);
        }
    }
    Ok(ids)
}

fn with_new_index_paths(meta: &Meta<'_>, catalogue: &Catalogue) -> Result<BTreeSet<i64>> {
    let mut ids = BTreeSet::new();
    for entry in meta.scan(data::path::SEGMENT_INDEXES) {
        let entry = entry?;
        if entry.decode::<Build>()?.store_path_version == 0 {
            continue;
        }
        let SegmentIndex { collection_id, index_id, deleted, .. } = entry.decode()?;
        let known = catalogue.collections.get(&collection_id);
        if !deleted && known.is_some_and(|known| known.indexes.contains_key(&index_id)) {
            ids.insert(collection_id);
        }
    }
    Ok(ids)
}

fn restores(meta: &Meta<'_>, report: &mut Report) -> Result<()> {
    for entry in meta.scan(RESTORES) {
        let Restore { collection_name, state } = entry?.decode()?;
        if RESTORING.contains(&state) {
            let cure = "start Milvus, and let it finish";
            report.refusals.add(format!("a snapshot is being restored into {collection_name}: {cure}"));
        } else {
            report.leave("records of ended restores of snapshots");
        }
    }
    Ok(())
}
