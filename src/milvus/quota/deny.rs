//! Determines which requests are denied outright: by the configuration, by a database property, because Roost's own
//! disk is full, or because a disk quota is exhausted.

use roost_config::QuotaConfig;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::ErrorCode;
use roost_state_machine::pb::internal::RateType;
use roost_state_machine::pb::milvus::QuotaState;
use roost_state_machine::pb::store;

use super::kind::is_write;
use super::limits::RateScope;
use crate::schema::parse_bool;

pub use super::kind::is_ddl;

const PROPERTY_PREFIX: &str = "database.force.deny.";

/// Denies writes, except deletes, in a scope that has exhausted its disk quota.
pub const DISK_QUOTA_DENIAL: Denial = Denial { ops: DeniedOps::Inserting, code: ErrorCode::DiskQuotaExhausted };

/// Denies writes, except deletes, to the loaded collections of a database that has reached its memory ceiling.
pub const MEMORY_CEILING_DENIAL: Denial = Denial { ops: DeniedOps::Inserting, code: ErrorCode::MemoryQuotaExhausted };

/// A kind of request that is denied, with the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denial {
    pub ops: DeniedOps,
    pub code: ErrorCode,
}

/// The classes of requests that can be denied. Only a database property can deny an individual DDL type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeniedOps {
    Reading,
    Writing,
    /// Writes that need space: all except deletes.
    Inserting,
    Ddl,
    DdlType(RateType),
}

impl DeniedOps {
    /// Milvus' state for the denial. Milvus has none for a single kind of DDL.
    pub fn state(self) -> QuotaState {
        match self {
            DeniedOps::Reading => QuotaState::DenyToRead,
            DeniedOps::Writing | DeniedOps::Inserting => QuotaState::DenyToWrite,
            DeniedOps::Ddl | DeniedOps::DdlType(_) => QuotaState::DenyToDdl,
        }
    }

    pub fn covers(self, kind: RateType) -> bool {
        match self {
            DeniedOps::Reading => !is_ddl(kind) && !is_write(kind),
            DeniedOps::Writing => is_write(kind),
            DeniedOps::Inserting => is_write(kind) && kind != RateType::DmlDelete,
            DeniedOps::Ddl => is_ddl(kind),
            DeniedOps::DdlType(denied_kind) => denied_kind == kind,
        }
    }
}

impl Denial {
    fn forced(ops: DeniedOps) -> Self {
        Denial { ops, code: ErrorCode::ForceDeny }
    }

    /// Milvus' text for the reason.
    pub fn reason(&self) -> &'static str {
        match self.code {
            ErrorCode::ForceDeny => "access has been disabled by the administrator",
            ErrorCode::MemoryQuotaExhausted => "memory quota exceeded, please allocate more resources",
            ErrorCode::DiskQuotaExhausted => "disk quota exceeded, please allocate more resources",
            ErrorCode::TimeTickLongDelay => "time tick long delay",
            _ => "",
        }
    }

    /// Milvus' detail message for a denial at this level. A proxy appends it to the error code's message.
    pub fn detail(&self, level: RateScope) -> &'static str {
        let in_cluster = level == RateScope::Cluster;
        match (self.code, self.ops) {
            (ErrorCode::DiskQuotaExhausted, _) if in_cluster => "cluster disk quota exceeded",
            (ErrorCode::DiskQuotaExhausted, _) => "disk quota exceeded",
            (ErrorCode::MemoryQuotaExhausted, DeniedOps::Inserting) => "the database has reached its memory ceiling",
            (ErrorCode::MemoryQuotaExhausted, _) => "force deny writing for memory quota exceeded",
            (ErrorCode::TimeTickLongDelay, _) => "force deny writing for time tick delay",
            (_, DeniedOps::Reading) if in_cluster => "config force deny reading",
            (_, DeniedOps::Writing | DeniedOps::Inserting) if in_cluster => "config force deny writing",
            (_, DeniedOps::Ddl | DeniedOps::DdlType(_)) if in_cluster => "config force deny DDL",
            (_, DeniedOps::Reading) => "force deny reading in database properties",
            (_, DeniedOps::Writing | DeniedOps::Inserting) => "force deny writing in database properties",
            (_, DeniedOps::Ddl | DeniedOps::DdlType(_)) => "force deny DDL in database properties",
        }
    }

    pub fn rejection(&self) -> Rejection {
        Rejection::Denied { reason: self.reason().to_owned() }
    }
}

/// Requests that the operator denies in the whole cluster.
pub fn configured_denials(quota: &QuotaConfig) -> Vec<Denial> {
    let switches = [
        (quota.force_deny_writing, DeniedOps::Writing),
        (quota.force_deny_reading, DeniedOps::Reading),
        (quota.force_deny_ddl, DeniedOps::Ddl),
    ];
    let enabled = switches.into_iter().filter(|(enabled, _)| *enabled && quota.enabled);
    enabled.map(|(_, ops)| Denial::forced(ops)).collect()
}

/// Requests that are denied in the whole cluster, by the operator or because the disk is full.
pub fn cluster_denials(quota: &QuotaConfig, disk_full: bool) -> Vec<Denial> {
    let mut denials = configured_denials(quota);
    if disk_full {
        let full = |ops| Denial { ops, code: ErrorCode::DiskQuotaExhausted };
        let extra = [DeniedOps::Writing, DeniedOps::Ddl]
            .into_iter()
            .filter(|ops| denials.iter().all(|denial| denial.ops != *ops));
        let extra: Vec<Denial> = extra.map(full).collect();
        denials.extend(extra);
    }
    denials
}

/// Requests that a database's properties deny. The values were validated when they were set.
pub fn database_denials(properties: &[store::Property]) -> Vec<Denial> {
    let denied = |property: &store::Property| {
        let ops = match property.key.strip_prefix(PROPERTY_PREFIX)? {
            "writing" => DeniedOps::Writing,
            "reading" => DeniedOps::Reading,
            "ddl" => DeniedOps::Ddl,
            "collectionDDL" => DeniedOps::DdlType(RateType::DdlCollection),
            "partitionDDL" => DeniedOps::DdlType(RateType::DdlPartition),
            "index" => DeniedOps::DdlType(RateType::DdlIndex),
            "flush" => DeniedOps::DdlType(RateType::DdlFlush),
            "compaction" => DeniedOps::DdlType(RateType::DdlCompaction),
            _ => return None,
        };
        (parse_bool(&property.value) == Some(true)).then_some(Denial::forced(ops))
    };
    properties.iter().filter_map(denied).collect()
}
