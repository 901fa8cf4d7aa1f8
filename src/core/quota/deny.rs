//! Requests that are denied completely: by the configuration, by a property of a database, because Roost's own disk is
//! full, or because a quota of disk space is used up.

use crate::config::Quota;
use crate::error::Rejection;
use crate::pb::common::ErrorCode;
use crate::pb::internal::RateType;
use crate::pb::milvus::QuotaState;
use crate::pb::store;
use crate::schema::switch;

use super::kind::is_write;
use super::limits::Level;

pub use super::kind::is_ddl;

/// The prefix of a database's properties that deny requests.
const PREFIX: &str = "database.force.deny.";

/// Denies writes, except deletes, to a scope that has used up its quota of disk space.
pub const DISK_QUOTA_USED: Denial = Denial { what: Denied::Adding, code: ErrorCode::DiskQuotaExhausted };

/// A kind of request that is denied, with the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denial {
    pub what: Denied,
    pub code: ErrorCode,
}

/// Kinds of requests that can be denied. Single kinds of DDL can be denied only in a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    Reading,
    Writing,
    /// Writes that need space: all except deletes.
    Adding,
    Ddl,
    OneDdl(RateType),
}

impl Denied {
    /// Milvus' state for the denial. Milvus has none for a single kind of DDL.
    pub fn state(self) -> QuotaState {
        match self {
            Denied::Reading => QuotaState::DenyToRead,
            Denied::Writing | Denied::Adding => QuotaState::DenyToWrite,
            Denied::Ddl | Denied::OneDdl(_) => QuotaState::DenyToDdl,
        }
    }

    pub fn covers(self, kind: RateType) -> bool {
        match self {
            Denied::Reading => !is_ddl(kind) && !is_write(kind),
            Denied::Writing => is_write(kind),
            Denied::Adding => is_write(kind) && kind != RateType::DmlDelete,
            Denied::Ddl => is_ddl(kind),
            Denied::OneDdl(one) => one == kind,
        }
    }
}

impl Denial {
    fn forced(what: Denied) -> Self {
        Denial { what, code: ErrorCode::ForceDeny }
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

    /// Milvus' details of the reason for a denial at this level. A proxy appends them to the text of the code.
    pub fn detail(&self, level: Level) -> &'static str {
        let in_cluster = level == Level::Cluster;
        match (self.code, self.what) {
            (ErrorCode::DiskQuotaExhausted, _) if in_cluster => "cluster disk quota exceeded",
            (ErrorCode::DiskQuotaExhausted, _) => "disk quota exceeded",
            (ErrorCode::MemoryQuotaExhausted, _) => "force deny writing for memory quota exceeded",
            (ErrorCode::TimeTickLongDelay, _) => "force deny writing for time tick delay",
            (_, Denied::Reading) if in_cluster => "config force deny reading",
            (_, Denied::Writing | Denied::Adding) if in_cluster => "config force deny writing",
            (_, Denied::Ddl | Denied::OneDdl(_)) if in_cluster => "config force deny DDL",
            (_, Denied::Reading) => "force deny reading in database properties",
            (_, Denied::Writing | Denied::Adding) => "force deny writing in database properties",
            (_, Denied::Ddl | Denied::OneDdl(_)) => "force deny DDL in database properties",
        }
    }

    pub fn rejection(&self) -> Rejection {
        Rejection::Denied { reason: self.reason().to_owned() }
    }
}

/// Requests that the operator denies in the whole cluster.
pub fn by_settings(quota: &Quota) -> Vec<Denial> {
    let switches = [
        (quota.force_deny_writing, Denied::Writing),
        (quota.force_deny_reading, Denied::Reading),
        (quota.force_deny_ddl, Denied::Ddl),
    ];
    let on = switches.into_iter().filter(|(on, _)| *on && quota.is_on());
    on.map(|(_, what)| Denial::forced(what)).collect()
}

/// Requests that are denied in the whole cluster, by the operator or because the disk is full.
pub fn in_cluster(quota: &Quota, disk_full: bool) -> Vec<Denial> {
    let mut found = by_settings(quota);
    if disk_full {
        let full = |what| Denial { what, code: ErrorCode::DiskQuotaExhausted };
        let more =
            [Denied::Writing, Denied::Ddl].into_iter().filter(|what| found.iter().all(|known| known.what != *what));
        let more: Vec<Denial> = more.map(full).collect();
        found.extend(more);
    }
    found
}

/// Requests that a database's properties deny. The values were validated when they were set.
pub fn in_database(properties: &[store::Property]) -> Vec<Denial> {
    let denied = |property: &store::Property| {
        let what = match property.key.strip_prefix(PREFIX)? {
            "writing" => Denied::Writing,
            "reading" => Denied::Reading,
            "ddl" => Denied::Ddl,
            "collectionDDL" => Denied::OneDdl(RateType::DdlCollection),
            "partitionDDL" => Denied::OneDdl(RateType::DdlPartition),
            "index" => Denied::OneDdl(RateType::DdlIndex),
            "flush" => Denied::OneDdl(RateType::DdlFlush),
            "compaction" => Denied::OneDdl(RateType::DdlCompaction),
            _ => return None,
        };
        (switch(&property.value) == Some(true)).then_some(Denial::forced(what))
    };
    properties.iter().filter_map(denied).collect()
}
