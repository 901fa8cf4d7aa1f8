//! Tracks rejected SaveBinlogPaths calls that the node treats as successful. The node discards the rows, which then
//! exist only in the WAL.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use roost_cluster::call_error::CallError;
use roost_state_machine::error::code::SEGMENT_NOT_FOUND;
use roost_state_machine::pb::data::{FieldBinlog, SaveBinlogPathsRequest};

use crate::{DataCoord, DataCoordFinding};

/// Milvus' error codes for an unknown channel and an unknown segment. A node retries a save after any other error.
const NON_RETRIED_CODES: [i32; 2] = [500, SEGMENT_NOT_FOUND];
/// How long a rejected save is reported as a health problem. Roost cannot observe when it is resolved.
const REPORT_WINDOW_MS: u64 = 60 * 60 * 1000;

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

/// Counters of rejected saves, and the latest save that lost rows. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct RejectedSaves {
    by_code: Family<[(&'static str, i32); 1], Counter>,
    latest: Arc<Mutex<Option<RejectedSave>>>,
}

impl RejectedSaves {
    pub(crate) fn register(&self, registry: &mut Registry) {
        for code in NON_RETRIED_CODES {
            self.by_code.get_or_create(&[("code", code)]).inc_by(0);
        }
        let help = "Saves of streaming nodes that were rejected permanently, by Milvus error code";
        registry.register("segment_saves_rejected", help, self.by_code.clone());
    }
}

impl DataCoord {
    /// Returns the latest rejected save of rows, if it is recent and its collection exists.
    pub fn lost_rows(&self) -> Result<Option<DataCoordFinding>, CallError> {
        let Some(save) = self.rejected_saves.latest.lock().clone() else { return Ok(None) };
        let view = self.metastore.local_view()?;
        let is_recent = view.clock_ms()?.saturating_sub(save.at_ms) < REPORT_WINDOW_MS;
        Ok((is_recent && view.collection_by_id(save.collection_id)?.is_some())
            .then_some(DataCoordFinding::SaveRejected(save)))
    }

    fn has_channel(&self, request: &SaveBinlogPathsRequest) -> Result<bool, CallError> {
        let collection = self.metastore.local_view()?.collection_by_id(request.collection_id)?;
        Ok(collection.is_some_and(|row| row.vchannels.contains(&request.channel)))
    }

    fn record_lost_rows(&self, request: &SaveBinlogPathsRequest) -> Result<(), CallError> {
        let rows = entry_count(&request.field2_binlog_paths);
        if rows > 0 && !request.dropped {
            let SaveBinlogPathsRequest { collection_id, segment_id, .. } = *request;
            let at_ms = self.metastore.local_view()?.clock_ms()?;
            *self.rejected_saves.latest.lock() = Some(RejectedSave { collection_id, at_ms, segment_id, rows });
        }
        Ok(())
    }

    /// Counts a failed save that the node will not retry, and logs a warning if the collection still exists.
    pub(super) fn record_rejected_save(&self, request: &SaveBinlogPathsRequest, error: &CallError) {
        let (CallError::Rejected(rejection) | CallError::Committed(rejection)) = error else { return };
        let code = rejection.code();
        if !NON_RETRIED_CODES.contains(&code) {
            return;
        }
        self.rejected_saves.by_code.get_or_create(&[("code", code)]).inc();
        // The rows of a collection that has just been dropped are no loss.
        if matches!(self.has_channel(request), Ok(false)) {
            return;
        }
        // If the channel was unknown instead, its next owner saves the rows.
        if code == SEGMENT_NOT_FOUND {
            // Storage errors are logged where they occur.
            let _ = self.record_lost_rows(request);
        }
        tracing::warn!(
            segment = request.segment_id,
            vchannel = ?roost_state_machine::state::catalog::name::truncate(&request.channel),
            node = request.base.as_ref().map_or(0, |base| base.source_id),
            rows = entry_count(&request.field2_binlog_paths),
            deletes = entry_count(&request.deltalogs),
            code,
            "save rejected; the node discards its rows"
        );
    }
}

/// Counts only the first column group, because all groups cover the same rows.
fn entry_count(groups: &[FieldBinlog]) -> i64 {
    let logs = groups.first().into_iter().flat_map(|group| &group.binlogs);
    logs.fold(0, |sum, log| sum.saturating_add(log.entries_num))
}
