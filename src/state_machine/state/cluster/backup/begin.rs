//! Names a new backup, and writes its row.

use std::fmt;

use chrono::DateTime;
use serde::{Deserialize, Serialize};

use super::rows::registry;
use super::{Begun, rows};
use crate::pb::store;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The leader is about to copy the state. Aborts any backup in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginBackup {
    /// A random number, which becomes the series id if the cluster has none.
    pub series: u32,
}

impl Apply for BeginBackup {
    const NAME: &'static str = "begin_backup";
    type Reply = Begun;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Begun, ApplyError> {
        let mut registry = registry(ctx.txn)?;
        rows::abort_in_progress(ctx.txn, &mut registry);
        if registry.series.is_empty() {
            registry.series = format!("{:08x}", self.series);
            registry.first_ms = ctx.now_ms;
        }
        if registry.family.is_empty() {
            registry.family.clone_from(&registry.series);
        }
        registry.number = registry.number.saturating_add(1);
        registry.attempts = registry.attempts.saturating_add(1);
        let time = i64::try_from(ctx.now_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
        let name = format!("{}-{}-{:06}", time.format("%Y%m%dT%H%M%SZ"), registry.series, registry.number);
        let family = registry.family.clone();
        let begun_ms = ctx.now_ms;
        rows::put(
            ctx.txn,
            &mut registry,
            &store::Backup { name: name.clone(), family, begun_ms, ..store::Backup::default() },
        )?;
        registry.writing.clone_from(&name);
        rows::save_registry(ctx.txn, registry);
        Ok(Begun { name })
    }
}

impl fmt::Display for BeginBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "begin backup")
    }
}
