//! Idle collections. They keep their load, so clients see them as loaded, but query nodes hold none of their data.

use std::time::Duration;

use super::load::settings::inherited_property;
use crate::pb::store;
use crate::pb::store::Residency;
pub use crate::state::catalog::property_key::IDLE_TIMEOUT_KEYS;

/// Returns how long a collection stays on query nodes without a search, or `None` if it always stays.
pub fn idle_timeout(row: &store::Collection, database: &store::Database) -> Option<Duration> {
    let seconds: u32 = inherited_property(row, database, IDLE_TIMEOUT_KEYS)?.parse().ok()?;
    (seconds > 0).then(|| Duration::from_secs(seconds.into()))
}

impl store::Serving {
    pub fn is_idle(&self) -> bool {
        self.residency() == Residency::Idle
    }

    /// Whether a load request waits for partitions or replicas.
    pub fn has_pending_load(&self) -> bool {
        self.target_version == 0 || self.waiting > 0 || !self.awaited_replicas.is_empty()
    }

    /// Returns a vchannel that has no serviceable delegator in any replica.
    pub fn unserved_channel(&self) -> Option<&String> {
        let delegators = || self.replicas.iter().flat_map(|replica| &replica.delegators);
        self.channels.iter().find(|channel| !delegators().any(|entry| entry.serviceable && entry.channel == **channel))
    }
}
