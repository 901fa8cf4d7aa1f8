//! Refuses the Milvus 3.0 features that Roost does not support.
//!
//! The protobuf types here are subsets of Milvus' messages, with only the fields that reveal such a feature.

use std::collections::BTreeSet;

use prost::Message;
use roost_core::pb::index::SegmentIndex;
use roost_core::pb::schema::FieldSchema;
use roost_core::state::parse_bool;

use super::RESTORES;
use crate::catalog::{self, Catalog, LiveCollection};
use crate::{MetaKv, MigrationReport, Result, data};

/// The types Mol, Date, Time and Decimal.
const NEWER_TYPES: std::ops::RangeInclusive<i32> = 27..=30;
/// The Pending and Executing states of a copy-segment job.
const RESTORING: [i32; 2] = [1, 2];
const ADVICE: &str = "copy its rows into a collection without that, and drop it";

/// A subset of `etcd.CollectionInfo`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Collection {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(message, optional, tag = "2")]
    pub schema: Option<Schema>,
}

/// A subset of `schema.CollectionSchema`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Schema {
    #[prost(string, tag = "11")]
    pub external_source: String,
}

/// A subset of `schema.FieldSchema`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Field {
    #[prost(string, tag = "17")]
    pub external_field: String,
}

/// A subset of `index.SegmentIndex`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct IndexBuild {
    #[prost(int32, tag = "22")]
    pub store_path_version: i32,
}

/// A subset of `data.CopySegmentJob`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct RestoreJob {
    #[prost(string, tag = "4")]
    pub collection_name: String,
    #[prost(int32, tag = "5")]
    pub state: i32,
}

pub(super) fn check(meta: &MetaKv<'_>, catalog: &Catalog, report: &mut MigrationReport) -> Result<()> {
    let mut refuse = |ids: BTreeSet<i64>, reason: &str| {
        for entry in ids.iter().filter_map(|id| catalog.collections.get(id)) {
            let database = catalog.databases.get(&entry.row.database_id).map_or("", |database| &database.name);
            report.refusals.add(format!("collection {database}.{}: {reason}", entry.row.name));
        }
    };
    let select = |test: fn(&LiveCollection) -> bool| {
        catalog.collections.iter().filter(|(_, entry)| test(entry)).map(|(id, _)| *id).collect::<BTreeSet<i64>>()
    };
    refuse(find_external(meta)?, "Roost does not support external collections: drop it; the files of its source stay");
    refuse(select(has_newer_type), &format!("Roost does not support the types Mol, Date, Time and Decimal: {ADVICE}"));
    refuse(select(has_row_security), "Roost does not support row-level security: remove the property rls.enabled");
    let problem = "Roost does not support index files below index_v1";
    let advice = "set dataCoord.index.storePathVersion to 0, and drop and create its indexes";
    refuse(find_new_index_paths(meta, catalog)?, &format!("{problem}: {advice}"));
    check_restores(meta, report)
}

fn has_field(collection: &LiveCollection, predicate: impl Fn(&FieldSchema) -> bool) -> bool {
    let schema = collection.row.decoded_schema().unwrap_or_default();
    let subfields = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    schema.fields.iter().chain(subfields).any(predicate)
}

fn has_newer_type(collection: &LiveCollection) -> bool {
    has_field(collection, |field| NEWER_TYPES.contains(&field.data_type) || NEWER_TYPES.contains(&field.element_type))
}

fn has_row_security(collection: &LiveCollection) -> bool {
    let mut flags = collection.row.properties.iter().filter(|property| property.key == "rls.enabled");
    flags.any(|property| parse_bool(&property.value.to_lowercase()) == Some(true))
}

/// Checks the fields too, because an external collection's source may be set after its fields.
fn find_external(meta: &MetaKv<'_>) -> Result<BTreeSet<i64>> {
    let mut ids = BTreeSet::new();
    for entry in meta.scan(catalog::path::COLLECTIONS) {
        let Collection { id, schema } = entry?.decode()?;
        ids.extend(schema.filter(|schema| !schema.external_source.is_empty()).map(|_| id));
    }
    for entry in meta.scan(catalog::path::FIELDS) {
        let entry = entry?;
        if !entry.decode::<Field>()?.external_field.is_empty() {
            ids.extend(entry.ids::<1>()?);
        }
    }
    Ok(ids)
}

fn find_new_index_paths(meta: &MetaKv<'_>, catalog: &Catalog) -> Result<BTreeSet<i64>> {
    let mut ids = BTreeSet::new();
    for entry in meta.scan(data::path::SEGMENT_INDEXES) {
        let entry = entry?;
        if entry.decode::<IndexBuild>()?.store_path_version == 0 {
            continue;
        }
        let SegmentIndex { collection_id, index_id, deleted, .. } = entry.decode()?;
        let collection = catalog.collections.get(&collection_id);
        if !deleted && collection.is_some_and(|collection| collection.indexes.contains_key(&index_id)) {
            ids.insert(collection_id);
        }
    }
    Ok(ids)
}

fn check_restores(meta: &MetaKv<'_>, report: &mut MigrationReport) -> Result<()> {
    for entry in meta.scan(RESTORES) {
        let RestoreJob { collection_name, state } = entry?.decode()?;
        if RESTORING.contains(&state) {
            let advice = "start Milvus, and let it finish";
            report.refusals.add(format!("a snapshot is being restored into {collection_name}: {advice}"));
        } else {
            report.skip("records of ended restores of snapshots");
        }
    }
    Ok(())
}
