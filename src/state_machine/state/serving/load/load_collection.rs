//! Loads a whole collection.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::spec::LoadSpec;
use super::{Loaded, awaited};
use crate::pb::store;
use crate::pb::store::LoadType;
use crate::state::catalog::collection;
use crate::state::engine::tables::LOADS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Loads every partition, including those that are created later. Partitions that are loaded already change to the new
/// fields and replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadCollection {
    pub collection_id: i64,
    /// The resource group of each replica.
    pub replicas: Vec<String>,
    /// Ids of the fields to load. Every vector field among them needs an index.
    pub fields: Vec<i64>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

impl Apply for LoadCollection {
    const NAME: &'static str = "load_collection";
    type Reply = Loaded;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Loaded, ApplyError> {
        self.load(ctx, false)
    }
}

impl fmt::Display for LoadCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "load collection={} replicas={}", self.collection_id, self.replicas.len())
    }
}

impl LoadCollection {
    fn load(&self, ctx: &mut CommandContext<'_, '_>, numbered: bool) -> Result<Loaded, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let old = LOADS.get(ctx.txn, &collection.id)?;
        let base = store::Load {
            r#type: LoadType::Collection.into(),
            partitions: Vec::new(),
            numbered,
            ..old.clone().unwrap_or_default()
        };
        let spec = LoadSpec { replicas: &self.replicas, fields: &self.fields, ts: self.ts };
        let reply = spec.save(ctx, &collection, old.as_ref(), base)?;
        if ctx.rules.records_awaited_loads() {
            awaited::wait_for_collection(ctx.txn, collection.id)?;
        }
        Ok(reply)
    }
}

/// Like [`LoadCollection`], for a request with an explicit replica number (stored as `Load::numbered`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadNumberedCollection {
    pub load: LoadCollection,
}

impl Apply for LoadNumberedCollection {
    const NAME: &'static str = LoadCollection::NAME;
    type Reply = Loaded;

    fn flags(&self) -> Flags {
        self.load.flags()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Loaded, ApplyError> {
        self.load.load(ctx, true)
    }
}

impl fmt::Display for LoadNumberedCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.load.fmt(f)
    }
}
