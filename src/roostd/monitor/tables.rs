//! Checks the consistency of this node's state machine tables, for `roostctl doctor`.

use std::io;
use std::time::Instant;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::monitor::{CheckTablesResponse, TableFinding};
use roost_state_machine::state::View;
use roost_state_machine::state::check::{self, CheckFinding};
use roost_state_machine::state::cluster::migration;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::undrop::UndropView;

use super::Monitor;

impl Monitor {
    pub(super) async fn verify_tables(&self, call: &Call) -> Result<CheckTablesResponse, CallError> {
        let busy = |_| Rejection::TooManyRequests { detail: "this node is already checking its tables".into() };
        let permit = self.table_check.clone().try_acquire_owned().map_err(busy)?;
        self.metastore.read_barrier(call).await?;
        let import = Some(migration::current(self.raft.view()?.as_ref())?).filter(|import| import.is_in_progress());
        let open_import = import.and_then(|import| import.status_message()).unwrap_or_default();
        // Stop before the call's deadline, so that partial findings still reach the caller.
        let deadline = call.deadline - call.deadline.saturating_duration_since(Instant::now()) / 10;
        let raft = self.raft.clone();
        let permit = std::sync::Arc::new(permit);
        let task_permit = permit.clone();
        let task = tokio::task::spawn_blocking(move || {
            let _permit = task_permit;
            let view = raft.view()?;
            // Ignore errors here, because the checks below report rows that fail to decode.
            let counts = row_counts(&view).unwrap_or_default();
            check::run(view.as_ref(), &|| Instant::now() > deadline).map(|report| (report, counts))
        });
        let aborted = |error| Rejection::Internal { detail: format!("the checks were cut off: {error}") };
        let (mut report, counts) = task.await.map_err(aborted)??;
        match tokio::time::timeout_at(deadline.into(), self.raft.check_rows()).await {
            Ok(damage) => {
                let finding = |problem| CheckFinding { table: "disk", key: "all".to_owned(), problem };
                report.findings.extend(damage?.map(finding));
            }
            Err(_) => report.is_complete = false,
        }
        let finding = |CheckFinding { table, key, problem }| TableFinding { table: table.to_owned(), key, problem };
        Ok(CheckTablesResponse {
            node_id: self.raft.node_id(),
            findings: report.findings.into_iter().map(finding).collect(),
            omitted: report.omitted,
            complete: report.is_complete,
            open_import,
            ..counts
        })
    }
}

/// Returns the collections' entity counts, and the collections whose files the last GC scan found missing.
fn row_counts(view: &View<'_>) -> io::Result<CheckTablesResponse> {
    let add = |sum: u64, rows: i64| sum.saturating_add_signed(rows);
    let snapshots = SnapshotView::new(view.as_ref()).ready()?;
    let sizes = snapshots.iter().filter_map(|snapshot| snapshot.size);
    Ok(CheckTablesResponse {
        rows_in_collections: view.segments().all_totals()?.iter().map(|(_, totals)| totals.rows).fold(0, add),
        rows_in_snapshots: sizes.map(|size| size.rows).fold(0, u64::saturating_add),
        rows_in_dropped_collections: UndropView::new(view.as_ref())
            .restorable()?
            .iter()
            .map(|row| row.rows)
            .fold(0, add),
        incomplete_collections: view.garbage().findings()?.incomplete_collections,
        ..CheckTablesResponse::default()
    })
}
