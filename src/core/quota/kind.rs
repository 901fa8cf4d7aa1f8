//! Maps MilvusService's methods to kinds of rates. Milvus does not count changes of collections and indexes or calls
//! for aliases. They count here, as a client without a rate for creation could otherwise still alter everything. Calls
//! for users and roles have no rate, as in Milvus.

use crate::pb::internal::RateType;

const SERVICE: &str = "/milvus.proto.milvus.MilvusService/";

/// Methods that change collections, which exist in both of Milvus' services.
pub const COLLECTION_WRITES: &[&str] = &[
    "CreateCollection",
    "DropCollection",
    "RenameCollection",
    "TruncateCollection",
    "AlterCollection",
    "AlterCollectionField",
    "AddCollectionField",
    "AddCollectionFunction",
    "AlterCollectionFunction",
    "DropCollectionFunction",
];

/// Methods by kind of rate.
const METHODS: &[(RateType, &[&str])] = &[
    (RateType::DdlCollection, COLLECTION_WRITES),
    (RateType::DdlCollection, &["LoadCollection", "ReleaseCollection", "CreateAlias", "AlterAlias", "DropAlias"]),
    (RateType::DdlPartition, &["CreatePartition", "DropPartition", "LoadPartitions", "ReleasePartitions"]),
    (RateType::DdlIndex, &["CreateIndex", "AlterIndex", "DropIndex"]),
    (RateType::DdlFlush, &["Flush"]),
    (RateType::DdlCompaction, &["ManualCompaction"]),
    (RateType::Ddldb, &["CreateDatabase", "DropDatabase", "AlterDatabase"]),
];

pub(super) fn path(method: &str) -> String {
    format!("{SERVICE}{method}")
}

/// Returns every method that has a rate, by path.
pub fn counted() -> impl Iterator<Item = (String, RateType)> {
    let paths = |(kind, methods): &(RateType, &'static [&'static str])| {
        let kind = *kind;
        methods.iter().map(move |method| (path(method), kind))
    };
    METHODS.iter().flat_map(paths)
}

/// Whether the kind is denied together with DDL. The other kinds are writes and reads, which proxies count.
pub fn is_ddl(kind: RateType) -> bool {
    use RateType::{DdlCollection, DdlCompaction, DdlFlush, DdlIndex, DdlPartition, Ddldb};
    matches!(kind, DdlCollection | DdlPartition | DdlIndex | DdlFlush | DdlCompaction | Ddldb)
}

/// Whether the kind is denied together with writes.
pub fn is_write(kind: RateType) -> bool {
    matches!(kind, RateType::DmlInsert | RateType::DmlUpsert | RateType::DmlDelete | RateType::DmlBulkLoad)
}
