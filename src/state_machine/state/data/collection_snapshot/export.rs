//! Starts a job that exports a collection snapshot into a bundle.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{BundleAddress, Created, export_job, lifecycle};
use crate::pb::store::{self, ExportStage};
use crate::state::catalog::name;
use crate::state::cluster::id;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportSnapshot {
    pub collection_id: i64,
    pub name: String,
    /// The bundle's root, which no other job has.
    pub address: BundleAddress,
}

impl Apply for ExportSnapshot {
    const NAME: &'static str = "export_collection_snapshot";
    type Reply = Created;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Created, ApplyError> {
        let snapshot = lifecycle::find_ready(ctx, self.collection_id, &self.name)?;
        let job = store::ExportJob {
            id: id::alloc(ctx, 1)?,
            stage: ExportStage::Copying.into(),
            snapshot_id: snapshot.id,
            snapshot_name: snapshot.name.clone(),
            collection_id: snapshot.collection_id,
            database: snapshot.database.clone(),
            collection: snapshot.collection.clone(),
            uri: self.address.uri.clone(),
            spec: self.address.spec.clone(),
            begun_ms: ctx.now_ms,
            ..store::ExportJob::default()
        };
        lifecycle::add_pin(ctx, snapshot, store::SnapshotPin { id: job.id, expires_ms: 0, of_restore: true })?;
        export_job::save_stage(ctx, &job)?;
        Ok(Created { id: job.id })
    }
}

impl fmt::Display for ExportSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ExportSnapshot { collection_id, name, address } = self;
        write!(f, "export snapshot {} collection={collection_id} to {address:?}", name::escape(name))
    }
}
