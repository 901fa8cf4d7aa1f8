//! Applies replica settings to loaded collections.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Recorded;
use super::load::settings;
use super::load::settings::LoadSettings;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Changes the replicas of the listed collections, if loaded. Without `settings`, each uses its own properties.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigureLoads {
    pub collections: Vec<i64>,
    pub settings: Option<LoadSettings>,
}

impl Apply for ConfigureLoads {
    const NAME: &'static str = "configure_loads";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let changed = settings::configure(ctx, &self.collections, self.settings.as_ref())?;
        Ok(Recorded { changed })
    }
}

impl fmt::Display for ConfigureLoads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "configure {} loads", self.collections.len())
    }
}
