//! Sets and removes settings.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{MAX_CHANGES, is_valid_name, setting_key};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::engine::limits::{MAX_NAME_BYTES, MAX_PROPERTY_BYTES, test_scaled};
use crate::state::engine::reply::SettingsChanged;
use crate::state::engine::tables::{SETTINGS, SETTINGS_META};
use crate::state::keyspace::MvccError;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags, keyspace};

/// Maximum number of rows, far more than Roost has settings.
const MAX_SETTINGS: u64 = 4096;

/// A name with its new value. `None` removes the value.
pub type SettingUpdate = (String, Option<String>);

/// Atomically changes Roost's settings (`own`) and Milvus' settings (`milvus`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSettings {
    /// The settings revision that the proposer validated against. The command is rejected if it is stale.
    pub revision: u64,
    /// Milvus' root path.
    pub root: String,
    pub own: Vec<SettingUpdate>,
    pub milvus: Vec<SettingUpdate>,
}

impl Apply for ChangeSettings {
    const NAME: &'static str = "change_settings";
    type Reply = SettingsChanged;

    fn flags(&self) -> Flags {
        // A settings change may be needed to recover from full disks.
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SettingsChanged, ApplyError> {
        self.check()?;
        let mut meta = SETTINGS_META.get_or_default(ctx.txn, &())?;
        if meta.revision != self.revision {
            return Err(Rejection::invalid("the settings were changed at the same time; try again").into());
        }
        meta.revision = meta.revision.saturating_add(1);
        self.change_keys(ctx)?;
        let key_revision = keyspace::revisions(ctx.txn)?.current;
        for (name, value) in &self.own {
            let existed = SETTINGS.get(ctx.txn, name)?.is_some();
            match value.clone() {
                Some(value) => {
                    SETTINGS.put(ctx.txn, name, &store::Setting { value, revision: meta.revision, key_revision });
                    meta.count = meta.count.saturating_add(u64::from(!existed));
                }
                None if existed => {
                    SETTINGS.delete(ctx.txn, name);
                    meta.count = meta.count.saturating_sub(1);
                }
                None => continue,
            }
            ctx.events.push(Event::SettingChanged { name: name.clone(), is_set: value.is_some() });
        }
        if meta.count > test_scaled(MAX_SETTINGS) {
            return Err(Rejection::invalid(format!("a cluster has at most {MAX_SETTINGS} settings")).into());
        }
        SETTINGS_META.put(ctx.txn, &(), &meta);
        Ok(SettingsChanged)
    }
}

/// Omits the values, because Milvus' settings may contain secrets.
impl fmt::Display for ChangeSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("change settings")?;
        for (name, value) in self.changes() {
            write!(f, " {}={}", if value.is_some() { "set" } else { "unset" }, name::escape(name))?;
        }
        Ok(())
    }
}

impl ChangeSettings {
    fn changes(&self) -> impl Iterator<Item = &SettingUpdate> {
        self.own.iter().chain(&self.milvus)
    }

    fn check(&self) -> Result<(), Rejection> {
        if self.changes().count() > MAX_CHANGES {
            return Err(Rejection::invalid(format!("at most {MAX_CHANGES} settings can be changed at once")));
        }
        if !is_valid_name(&self.root) || !self.changes().all(|(name, _)| is_valid_name(name)) {
            return Err(Rejection::invalid(format!("a name is one line of 1 to {MAX_NAME_BYTES} bytes")));
        }
        match self.changes().find(|(_, value)| value.as_ref().is_some_and(|text| text.len() > MAX_PROPERTY_BYTES)) {
            Some((name, _)) => Err(Rejection::invalid(format!("{name}: more than {MAX_PROPERTY_BYTES} bytes"))),
            None => Ok(()),
        }
    }

    fn change_keys(&self, ctx: &mut CommandContext<'_, '_>) -> Result<(), ApplyError> {
        let change =
            |(name, value): &SettingUpdate| (setting_key(&self.root, name), value.clone().map(String::into_bytes));
        let changes = self.milvus.iter().map(change).collect();
        keyspace::write_all(ctx.txn, ctx.events, ctx.now_ms, changes).map_err(|error| match error {
            MvccError::Rejected(error) => ApplyError::Rejected(Rejection::invalid(error.to_string())),
            MvccError::Storage(error) => ApplyError::Storage(error),
        })
    }
}
