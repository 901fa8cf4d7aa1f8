//! Records the saves that a node takes for done although they were rejected. It forgets their rows, which then exist
//! only in the log.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use roost_core::cluster::call_error::CallError;
use roost_core::pb::data::{FieldBinlog, SaveBinlogPathsRequest};

/// Milvus' codes for an unknown channel and an unknown segment. A node repeats a save after any other.
const FINAL_CODES: [i32; 2] = [500, 600];

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct RejectedSaves {
    by_code: Family<[(&'static str, i32); 1], Counter>,
}

impl RejectedSaves {
    pub(crate) fn register(&self, registry: &mut Registry) {
        for code in FINAL_CODES {
            self.by_code.get_or_create(&[("code", code)]).inc_by(0);
        }
        let help = "Saves of streaming nodes that were rejected for good, by Milvus' code";
        registry.register("segment_saves_rejected", help, self.by_code.clone());
    }

    /// Logs and counts the failed save, unless its node will repeat it.
    pub(super) fn record(&self, request: &SaveBinlogPathsRequest, error: &CallError) {
        let (CallError::Rejected(rejection) | CallError::Committed(rejection)) = error else { return };
        let code = rejection.code();
        if !FINAL_CODES.contains(&code) {
            return;
        }
        self.by_code.get_or_create(&[("code", code)]).inc();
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
