//! Classifies rate types into the groups that are denied together.

use crate::pb::internal::RateType;

/// Whether the kind is denied together with DDL. The other kinds are writes and reads, which proxies count.
pub fn is_ddl(kind: RateType) -> bool {
    use RateType::{DdlCollection, DdlCompaction, DdlFlush, DdlIndex, DdlPartition, Ddldb};
    matches!(kind, DdlCollection | DdlPartition | DdlIndex | DdlFlush | DdlCompaction | Ddldb)
}

/// Whether the kind is denied together with writes.
pub fn is_write(kind: RateType) -> bool {
    matches!(kind, RateType::DmlInsert | RateType::DmlUpsert | RateType::DmlDelete | RateType::DmlBulkLoad)
}
