//! `roostctl doctor`: checks that a node's tables agree with each other.

use super::Context;
use super::exit::{Failure, one_line};
use super::output::{Report, table, warn};
use roost_core::pb::monitor::monitor_client::MonitorClient;
use roost_core::pb::monitor::{CheckTablesRequest, CheckTablesResponse, TableFinding};

pub const JSON: &str = "\
JSON: {\"node_id\", \"findings\": [{\"table\", \"key\", \"problem\"}], \"omitted\": further findings, \"complete\",
  \"open_import\": how far an open import from Milvus is, or empty, \"rows_in_collections\", \"rows_in_snapshots\",
  \"rows_in_dropped_collections\", \"incomplete_collections\": those that lacked files in the last scan}";

pub async fn run(context: &Context) -> Result<(), Failure> {
    let session = context.dialer.with_leader().await?;
    let rpc = session.of(CheckTablesRequest {}, async |channel, it| MonitorClient::new(channel).check_tables(it).await);
    let found = rpc.await?;
    context.output.print(&found)?;
    if !found.incomplete_collections.is_empty() {
        let names = one_line(&found.incomplete_collections.join(", "));
        warn(&format!("the last scan of the object store has missed files of {names}"));
    }
    verdict(&found)
}

/// Returns a further line, unless there are no rows.
fn rows(found: &CheckTablesResponse) -> String {
    match [found.rows_in_collections, found.rows_in_snapshots, found.rows_in_dropped_collections] {
        [0, 0, 0] => String::new(),
        [live, saved, dropped] => {
            format!(
                "\nrows: {live} in collections, {saved} in snapshots, {dropped} in dropped collections that can return"
            )
        }
    }
}

fn verdict(found: &CheckTablesResponse) -> Result<(), Failure> {
    if !found.findings.is_empty() {
        return Err(Failure::Unhealthy("inconsistent: its tables disagree".to_owned()));
    }
    if !found.open_import.is_empty() {
        return Err(Failure::Unhealthy(format!("not ready: {}", one_line(&found.open_import))));
    }
    match found.complete {
        true => Ok(()),
        false => Err(Failure::Failed("the time ended before the checks did; raise --timeout".to_owned())),
    }
}

impl Report for CheckTablesResponse {
    fn table(&self) -> String {
        if self.findings.is_empty() {
            let extent = if self.complete { "" } else { ", as far as they were checked" };
            return format!("the tables of node {} agree with each other{extent}{}", self.node_id, rows(self));
        }
        let row = |found: &TableFinding| vec![one_line(&found.table), one_line(&found.key), one_line(&found.problem)];
        let shown = table(&["TABLE", "KEY", "PROBLEM"], self.findings.iter().map(row));
        match self.omitted {
            0 => shown,
            omitted => format!("{shown}\nand {omitted} more"),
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
            let found = CheckTablesResponse { findings, complete, ..Default::default() };
            verdict(&found).map_or_else(|failure| failure.exit_code(), |()| 0)
        };
        assert_eq!([code(0, true), code(0, false), code(1, true), code(1, false)], [0, 1, 6, 6]);
        let importing = CheckTablesResponse { complete: true, open_import: "open".into(), ..Default::default() };
        assert_eq!(verdict(&importing).unwrap_err().exit_code(), 6);
    }
}
