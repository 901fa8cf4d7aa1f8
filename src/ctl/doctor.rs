//! `roostctl doctor`: checks that a node's state machine tables are consistent with each other.

use roost_state_machine::pb::monitor::monitor_client::MonitorClient;
use roost_state_machine::pb::monitor::{CheckTablesRequest, CheckTablesResponse, TableFinding};

use super::context::Context;
use super::exit::{CtlError, one_line};
use super::output::{Report, table, warn};

pub const JSON_HELP: &str = "\
JSON: {\"node_id\", \"findings\": [{\"table\", \"key\", \"problem\"}], \"omitted\": further findings, \"complete\",
  \"open_import\": how far an open import from Milvus is, or empty, \"rows_in_collections\", \"rows_in_snapshots\",
  \"rows_in_dropped_collections\", \"incomplete_collections\": those that lacked files in the last scan}";

pub async fn run(ctx: &Context) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let rpc =
        session.call(CheckTablesRequest {}, async |channel, req| MonitorClient::new(channel).check_tables(req).await);
    let response = rpc.await?;
    ctx.output.print(&response)?;
    if !response.incomplete_collections.is_empty() {
        let names = one_line(&response.incomplete_collections.join(", "));
        warn(&format!("the last scan of the object store has missed files of {names}"));
    }
    ensure_consistent(&response)
}

/// Formats the numbers of user data rows as an extra line. Returns an empty string if all are zero.
fn row_counts(resp: &CheckTablesResponse) -> String {
    match [resp.rows_in_collections, resp.rows_in_snapshots, resp.rows_in_dropped_collections] {
        [0, 0, 0] => String::new(),
        [live, saved, dropped] => {
            format!(
                "\nrows: {live} in collections, {saved} in snapshots, {dropped} in dropped collections that can return"
            )
        }
    }
}

fn ensure_consistent(response: &CheckTablesResponse) -> Result<(), CtlError> {
    if !response.findings.is_empty() {
        return Err(CtlError::Unhealthy("inconsistent: its tables disagree".to_owned()));
    }
    if !response.open_import.is_empty() {
        return Err(CtlError::Unhealthy(format!("not ready: {}", one_line(&response.open_import))));
    }
    if response.complete {
        Ok(())
    } else {
        Err(CtlError::Failed("the time ended before the checks did; raise --timeout".to_owned()))
    }
}

impl Report for CheckTablesResponse {
    fn table(&self) -> String {
        if self.findings.is_empty() {
            let caveat = if self.complete { "" } else { ", as far as they were checked" };
            return format!("the tables of node {} agree with each other{caveat}{}", self.node_id, row_counts(self));
        }
        let row = |item: &TableFinding| vec![one_line(&item.table), one_line(&item.key), one_line(&item.problem)];
        let text = table(&["TABLE", "KEY", "PROBLEM"], self.findings.iter().map(row));
        match self.omitted {
            0 => text,
            omitted => format!("{text}\nand {omitted} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_checks_without_findings_succeed() {
        let code = |findings, complete| {
            let findings = vec![TableFinding::default(); findings];
            let response = CheckTablesResponse { findings, complete, ..Default::default() };
            ensure_consistent(&response).map_or_else(|failure| failure.exit_code(), |()| 0)
        };
        assert_eq!([code(0, true), code(0, false), code(1, true), code(1, false)], [0, 1, 6, 6]);
        let importing = CheckTablesResponse { complete: true, open_import: "open".into(), ..Default::default() };
        assert_eq!(ensure_consistent(&importing).unwrap_err().exit_code(), 6);
    }
}
