//! Checks that this node's tables agree with each other, for `roostctl doctor`.

use std::io;
use std::time::Instant;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::monitor::{CheckTablesResponse, TableFinding};
use roost_core::state::check::{self, Finding};
use roost_core::state::collection_snapshot::SnapshotView;
use roost_core::state::undrop::UndropView;
use roost_core::state::{View, migration};

use super::Monitor;

impl Monitor {
    pub(super) async fn tables(&self, call: &Call) -> Result<CheckTablesResponse, CallError> {
        let busy = |_| Rejection::TooManyRequests { detail: "this node is already checking its tables".into() };
        let permit = self.checking.clone().try_acquire_owned().map_err(busy)?;
        self.metastore.barrier(call).await?;
        let import = Some(migration::import(self.replica.view()?.as_ref())?).filter(|import| import.is_open());
        let open_import = import.and_then(|import| import.progress()).unwrap_or_default();
        // The findings so far must still reach the caller.
        let until = call.deadline - call.deadline.saturating_duration_since(Instant::now()) / 10;
        let replica = self.replica.clone();
        let permit = std::sync::Arc::new(permit);
        let held = permit.clone();
        let checking = tokio::task::spawn_blocking(move || {
            let _permit = held;
            let view = replica.view()?;
            // The checks name a row that does not decode.
            let promised = promised_rows(&view).unwrap_or_default();
            check::run(view.as_ref(), &|| Instant::now() > until).map(|report| (report, promised))
        });
        let cut_off = |error| Rejection::Internal { detail: format!("the checks were cut off: {error}") };
        let (mut report, promised) = checking.await.map_err(cut_off)??;
        match tokio::time::timeout_at(until.into(), self.replica.check_rows()).await {
            Ok(damage) => {
                let finding = |problem| Finding { table: "disk", key: "all".to_owned(), problem };
                report.findings.extend(damage?.map(finding));
            }
            Err(_) => report.is_complete = false,
        }
        let finding = |Finding { table, key, problem }| TableFinding { table: table.to_owned(), key, problem };
        Ok(CheckTablesResponse {
            node_id: self.replica.node_id(),
            findings: report.findings.into_iter().map(finding).collect(),
            omitted: report.omitted,
            complete: report.is_complete,
            open_import,
            ..promised
        })
    }
}

/// Returns the rows that records promise, and what the last scan has found of their files.
fn promised_rows(view: &View<'_>) -> io::Result<CheckTablesResponse> {
    let add = |sum: u64, rows: i64| sum.saturating_add_signed(rows);
    let snapshots = SnapshotView::new(view.as_ref()).ready()?;
    let sizes = snapshots.iter().filter_map(|snapshot| snapshot.size);
    Ok(CheckTablesResponse {
        rows_in_collections: view.segments().all_totals()?.iter().map(|(_, totals)| totals.rows).fold(0, add),
        rows_in_snapshots: sizes.map(|size| size.rows).fold(0, u64::saturating_add),
        rows_in_dropped_collections: UndropView::new(view.as_ref()).kept()?.iter().map(|row| row.rows).fold(0, add),
        incomplete_collections: view.garbage().findings()?.incomplete_collections,
        ..CheckTablesResponse::default()
    })
}
