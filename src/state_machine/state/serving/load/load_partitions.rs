//! Loads partitions of a collection.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Loaded;
use super::row::validate_partitions;
use super::spec::LoadSpec;
use crate::error::Rejection;
use crate::pb::store;
use crate::pb::store::LoadType;
use crate::state::catalog::collection;
use crate::state::engine::tables::LOADS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Loads additional partitions. The replica number must match that of the partitions already loaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadPartitions {
    pub collection_id: i64,
    pub partitions: Vec<i64>,
    /// `replicas`, `fields` and `ts` are as in `LoadCollection`.
    pub replicas: Vec<String>,
    pub fields: Vec<i64>,
    pub ts: u64,
}

impl Apply for LoadPartitions {
    const NAME: &'static str = "load_partitions";
    type Reply = Loaded;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Loaded, ApplyError> {
        self.load(ctx, false)
    }
}

impl fmt::Display for LoadPartitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LoadPartitions { collection_id, partitions, replicas, .. } = self;
        write!(f, "load collection={collection_id} partitions={partitions:?} replicas={}", replicas.len())
    }
}

impl LoadPartitions {
    fn load(&self, ctx: &mut CommandContext<'_, '_>, numbered: bool) -> Result<Loaded, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let requested = validate_partitions(ctx.txn, collection.id, &self.partitions)?;
        let old = LOADS.get(ctx.txn, &collection.id)?;
        if let Some(old) = &old
            && old.replicas.len() != self.replicas.len()
        {
            return Err(Rejection::ParameterUnexpected {
                expected: old.replicas.len().to_string(),
                actual: self.replicas.len().to_string(),
                detail: "can't change the replica number for loaded partitions".to_owned(),
            }
            .into());
        }
        let mut base = old.clone().unwrap_or(store::Load { r#type: LoadType::Partitions.into(), ..Default::default() });
        base.numbered |= numbered;
        let listed = base.partitions.iter().copied().collect::<BTreeSet<i64>>();
        base.partitions = match base.r#type() {
            LoadType::Collection => listed.difference(&requested).copied().collect(),
            _ => listed.union(&requested).copied().collect(),
        };
        let spec = LoadSpec { replicas: &self.replicas, fields: &self.fields, ts: self.ts };
        spec.save(ctx, &collection, old.as_ref(), base)
    }
}

/// Like [`LoadPartitions`], for a request with an explicit replica number (stored as `Load::numbered`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadNumberedPartitions {
    pub load: LoadPartitions,
}

impl Apply for LoadNumberedPartitions {
    const NAME: &'static str = LoadPartitions::NAME;
    type Reply = Loaded;

    fn flags(&self) -> Flags {
        self.load.flags()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Loaded, ApplyError> {
        self.load.load(ctx, true)
    }
}

impl fmt::Display for LoadNumberedPartitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.load.fmt(f)
    }
}
