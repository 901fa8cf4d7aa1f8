//! Classifies rate types into the groups that are denied together.

use roost_state_machine::pb::internal::RateType;

/// Whether denying DDL covers this rate type. The other types are reads and writes, which the proxies limit.
pub fn is_ddl(kind: RateType) -> bool {
    use RateType::{DdlCollection, DdlCompaction, DdlFlush, DdlIndex, DdlPartition, Ddldb};
    matches!(kind, DdlCollection | DdlPartition | DdlIndex | DdlFlush | DdlCompaction | Ddldb)
}

pub fn is_write(kind: RateType) -> bool {
    matches!(kind, RateType::DmlInsert | RateType::DmlUpsert | RateType::DmlDelete | RateType::DmlBulkLoad)
}
