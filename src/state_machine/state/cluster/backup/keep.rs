//! Completes the backup in progress, or adds one of an ancestor.

use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::rows::{parse_name, registry};
use super::{BACKUPS, Done, rows};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

const MAX_ROW_BYTES: usize = 256 << 10;

/// Retains an encoded `store::Backup`: the backup in progress once it is verified, or a discovered ancestor backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeepBackup {
    #[serde(with = "serde_bytes")]
    pub backup: Vec<u8>,
}

impl Apply for KeepBackup {
    const NAME: &'static str = "keep_backup";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let mut registry = registry(ctx.txn)?;
        let decoded = Some(self.backup.as_slice()).filter(|row| row.len() <= MAX_ROW_BYTES).map(store::Backup::decode);
        let mut row = decoded.and_then(Result::ok).filter(|row| row.ended_ms != 0).unwrap_or_default();
        if !ctx.rules.backups_record_cuts() {
            // Older members drop the fields that they do not know, and all must store the same row.
            row.unflushed.clear();
        }
        let (series, number) = parse_name(&row.name).ok_or_else(|| Rejection::invalid("not the record of a backup"))?;
        let mut begun_ms = row.begun_ms;
        if ctx.rules.keeps_backups_of_family() {
            // The clock may have been rewound since the row was read, or since an ancestor wrote it.
            begun_ms = BACKUPS.get(ctx.txn, &row.name)?.map_or(ctx.now_ms, |stored| stored.begun_ms).min(begun_ms);
            if series != registry.series && !row.family.is_empty() && row.family == registry.family {
                registry.ancestors.entry(series.to_owned()).or_insert(0);
            }
        }
        if row.name == registry.writing {
            registry.success_ms = begun_ms;
            registry.is_incomplete = !row.unflushed.is_empty();
            registry.writing.clear();
            registry.failure.clear();
            registry.attempts = 0;
            registry.wanted = if registry.wanted > number { registry.wanted } else { 0 };
        } else if !registry.ancestors.contains_key(series) {
            return Err(Rejection::invalid(format!("backup {} is not being written", row.name)).into());
        }
        rows::put(ctx.txn, &mut registry, &store::Backup { begun_ms, ..row })?;
        rows::save_registry(ctx.txn, registry);
        Ok(Done)
    }
}

impl fmt::Display for KeepBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = store::Backup::decode(self.backup.as_slice()).unwrap_or_default().name;
        write!(f, "keep backup {}", name::escape(&name))
    }
}
