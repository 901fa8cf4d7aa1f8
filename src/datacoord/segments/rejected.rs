//! Records the saves that a node takes for done although they were rejected. It forgets their rows, which then exist
//! only in the log.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use roost_core::cluster::call_error::CallError;
use roost_core::error::code::SEGMENT_NOT_FOUND;
use roost_core::pb::data::{FieldBinlog, SaveBinlogPathsRequest};

use crate::{DataCoord, Finding};

/// Milvus' codes for an unknown channel and an unknown segment. A node repeats a save after any other.
const FINAL_CODES: [i32; 2] = [500, SEGMENT_NOT_FOUND];
/// How long a rejected save is a problem. Nothing that Roost sees ends it.
const REPORTED_MS: u64 = 60 * 60 * 1000;

/// Rows of an existing collection that no node will save again.
#[derive(Clone, Debug)]
pub struct RejectedSave {
    pub collection_id: i64,
    pub at_ms: u64,
    segment_id: i64,
    rows: i64,
}

impl fmt::Display for RejectedSave {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a streaming node has saved {} rows of the unknown segment {}", self.rows, self.segment_id)
    }
}

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct RejectedSaves {
    by_code: Family<[(&'static str, i32); 1], Counter>,
    latest: Arc<Mutex<Option<RejectedSave>>>,
}

impl RejectedSaves {
    pub(crate) fn register(&self, registry: &mut Registry) {
        for code in FINAL_CODES {
            self.by_code.get_or_create(&[("code", code)]).inc_by(0);
        }
        let help = "Saves of streaming nodes that were rejected for good, by Milvus' code";
        registry.register("segment_saves_rejected", help, self.by_code.clone());
    }
}

impl DataCoord {
    /// Returns the latest rejected save of rows, if it is recent and its collection exists.
    pub fn lost_rows(&self) -> Result<Option<Finding>, CallError> {
        let Some(save) = self.rejected_saves.latest.lock().clone() else { return Ok(None) };
        let view = self.metastore.local_view()?;
        let is_recent = view.clock_ms()?.saturating_sub(save.at_ms) < REPORTED_MS;
        Ok((is_recent && view.collection_by_id(save.collection_id)?.is_some()).then_some(Finding::SaveRejected(save)))
    }

    fn has_channel_of(&self, request: &SaveBinlogPathsRequest) -> Result<bool, CallError> {
        let collection = self.metastore.local_view()?.collection_by_id(request.collection_id)?;
        Ok(collection.is_some_and(|row| row.vchannels.contains(&request.channel)))
    }

    fn remember_lost_rows(&self, request: &SaveBinlogPathsRequest) -> Result<(), CallError> {
        let rows = entries(&request.field2_binlog_paths);
        if rows > 0 && !request.dropped {
            let SaveBinlogPathsRequest { collection_id, segment_id, .. } = *request;
            let at_ms = self.metastore.local_view()?.clock_ms()?;
            *self.rejected_saves.latest.lock() = Some(RejectedSave { collection_id, at_ms, segment_id, rows });
        }
        Ok(())
    }

    /// Counts the failed save, unless its node will repeat it. Logs it if its collection exists.
    pub(super) fn record_rejected_save(&self, request: &SaveBinlogPathsRequest, error: &CallError) {
        let (CallError::Rejected(rejection) | CallError::Committed(rejection)) = error else { return };
        let code = rejection.code();
        if !FINAL_CODES.contains(&code) {
            return;
        }
        self.rejected_saves.by_code.get_or_create(&[("code", code)]).inc();
        // The rows of a collection that has just been dropped are no loss.
        if matches!(self.has_channel_of(request), Ok(false)) {
            return;
        }
        // After the other code, the channel's next owner saves the rows.
        if code == SEGMENT_NOT_FOUND {
            // An error of the tables is logged where it arises.
            let _ = self.remember_lost_rows(request);
        }
        tracing::warn!(
            segment = request.segment_id,
            vchannel = ?roost_core::state::name::shown(&request.channel),
            node = request.base.as_ref().map_or(0, |base| base.source_id),
            rows = entries(&request.field2_binlog_paths),
            deletes = entries(&request.deltalogs),
            code,
            "save rejected; the node forgets its rows"
        );
    }
}

/// Every group of columns lists the same rows.
fn entries(groups: &[FieldBinlog]) -> i64 {
    let logs = groups.first().into_iter().flat_map(|group| &group.binlogs);
    logs.fold(0, |sum, log| sum.saturating_add(log.entries_num))
}
