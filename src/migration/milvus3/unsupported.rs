//! Refuses the Milvus 3.0 features that Roost does not support.
//!
//! The protobuf types here are subsets of Milvus' messages, with only the fields that reveal such a feature.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use roost_milvus::schema;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits::MilvusDialect;
use roost_state_machine::pb::etcd_meta::CollectionInfo;
use roost_state_machine::pb::index::SegmentIndex;
use roost_state_machine::state::parse_bool;

use super::RESTORES;
use crate::catalog::{self, Catalog, LiveCollection};
use crate::{MetaKv, MigrationReport, Result, data};

/// The Pending and Executing states of a copy-segment job.
const RESTORING: [i32; 2] = [1, 2];
const ADVICE: &str = "copy its rows into a collection without that, and drop it";
const COLLECTION: &str = "milvus.proto.etcd.CollectionInfo";
/// The keys that hold schemas, and their messages.
const SCHEMA_PARTS: [(&str, &str); 5] = [
    (catalog::path::COLLECTIONS, COLLECTION),
    (catalog::path::OLD_COLLECTIONS, COLLECTION),
    (catalog::path::FIELDS, "milvus.proto.schema.FieldSchema"),
    (catalog::path::STRUCT_FIELDS, "milvus.proto.schema.StructArrayFieldSchema"),
    (catalog::path::FUNCTIONS, "milvus.proto.schema.FunctionSchema"),
];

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
    for (id, rejection) in find_unsupported_schemas(meta, catalog)? {
        let reason = if let Rejection::Unimplemented { detail } = rejection { detail } else { rejection.to_string() };
        refuse(BTreeSet::from([id]), &format!("{reason}: {ADVICE}"));
    }
    refuse(select(has_row_security), "Roost does not support row-level security: remove the property rls.enabled");
    let problem = "Roost does not support index files below index_v1";
    let advice = "set dataCoord.index.storePathVersion to 0, and drop and create its indexes";
    refuse(find_new_index_paths(meta, catalog)?, &format!("{problem}: {advice}"));
    check_restores(meta, report)
}

fn has_row_security(collection: &LiveCollection) -> bool {
    let mut flags = collection.row.properties.iter().filter(|property| property.key == "rls.enabled");
    flags.any(|property| parse_bool(&property.value.to_lowercase()) == Some(true))
}

/// Returns the first part of each collection's schema that Roost would refuse in a new one.
fn find_unsupported_schemas(meta: &MetaKv<'_>, catalog: &Catalog) -> Result<BTreeMap<i64, Rejection>> {
    let mut found = BTreeMap::new();
    for (prefix, message) in SCHEMA_PARTS {
        for entry in meta.scan(prefix) {
            let entry = entry?;
            if let Err(rejection) = schema::check_stored(&entry.value, message) {
                let id =
                    if message == COLLECTION { entry.decode::<CollectionInfo>()?.id } else { entry.ids::<1>()?[0] };
                found.entry(id).or_insert(rejection);
            }
        }
    }
    for (id, collection) in &catalog.collections {
        let decoded = collection.row.decoded_schema().unwrap_or_default();
        if let Err(rejection) = schema::check_types(&decoded, MilvusDialect::Milvus3) {
            found.entry(*id).or_insert(rejection);
        }
    }
    Ok(found)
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
