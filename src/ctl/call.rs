//! `roostctl call list`: shows RPC statistics for the last few minutes, by method, user and database.

use clap::{Subcommand, value_parser};
use roost_state_machine::limits;
use roost_state_machine::pb::calls::calls_client::CallsClient;
use roost_state_machine::pb::calls::{Group, ListCallsRequest, ListCallsResponse, SlowCall, Tally};
use serde::Serialize;

use super::context::Context;
use super::data::{format_time, text_or_dash};
use super::exit::{CtlError, one_line};
use super::output::{Report, or_dash, table};

const JSON_HELP: &str = "\
JSON: {\"step_ms\", \"end_ms\": the end of the last step, which is still running, \"nodes\": [id], \"missing\": [id],
  \"in_flight\", \"series\": {\"calls\": [n], \"failures\": [n], \"p50_ms\": [or null], \"p99_ms\": [or null]},
  \"methods\": [{\"method\", \"service\", \"calls\", \"ok\", \"refused\", \"denied\", \"retry\", \"error\",
  \"p50_ms\": or null, \"p99_ms\": or null, \"last_error\": or null, \"series\": [calls of each step]}],
  \"users\": [the same with \"user\" for \"method\" and \"service\"], \"slow\": [{\"time_ms\", \"node\", \"method\",
  \"user\", \"source\", \"outcome\", \"took_ms\", \"phases\": [{\"name\", \"ms\"}], \"trace_id\": or null}]}.
  \"databases\" is like \"users\", with \"database\", \"written_rows\", \"received_bytes\" and \"sent_bytes\".
  A failure is a call that is not ok.";
const COUNT_COLUMNS: [&str; 8] = ["CALLS", "REFUSED", "DENIED", "RETRY", "ERROR", "P50_MS", "P99_MS", "LAST_ERROR"];
const TRAFFIC_COLUMNS: [&str; 3] = ["ROWS_WRITTEN", "BYTES_IN", "BYTES_OUT"];
const SLOW_HEADER: [&str; 7] = ["SLOW_CALL", "ENDED", "NODE", "USER", "OUTCOME", "MS", "LONGEST_PHASES"];
/// Limits on the slow calls that the table lists, and on the phases that it shows for each call.
const SLOW_CALLS_MAX: usize = 10;
const SLOW_PHASES_MAX: usize = 3;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the calls that all members have answered lately, by method, user and database, and the slow ones
    #[command(after_help = JSON_HELP)]
    List {
        /// How far to look back, up to 15
        #[arg(long, value_name = "N", default_value_t = 15, value_parser = value_parser!(u32).range(1..=15))]
        minutes: u32,
        /// Only calls of this method, such as Search
        #[arg(long, value_name = "NAME")]
        method: Option<String>,
        /// Only calls of this user
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
        /// Only clients' calls about this database
        #[arg(long, value_name = "NAME")]
        database: Option<String>,
        /// Also housekeeping: operators' reads, probes and keep-alives
        #[arg(long)]
        all: bool,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    let Command::List { minutes, method, user, database, all } = command;
    let request = ListCallsRequest { minutes, method, user, database, all, end_ms: 0 };
    let session = ctx.dialer.any_node().await?;
    let response = session.call(request, async |channel, req| {
        CallsClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX).list_calls(req).await
    });
    ctx.output.print(&CallStats::from(response.await?))
}

#[derive(Debug, Serialize)]
struct CallStats {
    step_ms: u64,
    end_ms: u64,
    nodes: Vec<u64>,
    missing: Vec<u64>,
    in_flight: u64,
    series: Series,
    methods: Vec<MethodStats>,
    users: Vec<UserStats>,
    databases: Vec<DatabaseStats>,
    slow: Vec<SlowCall>,
}

#[derive(Debug, Serialize)]
struct Series {
    calls: Vec<u64>,
    failures: Vec<u64>,
    p50_ms: Vec<Option<f64>>,
    p99_ms: Vec<Option<f64>>,
}

#[derive(Debug, Serialize)]
struct MethodStats {
    method: String,
    service: String,
    #[serde(flatten)]
    counts: Counts,
}

#[derive(Debug, Serialize)]
struct UserStats {
    user: String,
    #[serde(flatten)]
    counts: Counts,
}

#[derive(Debug, Serialize)]
struct DatabaseStats {
    database: String,
    written_rows: u64,
    received_bytes: u64,
    sent_bytes: u64,
    #[serde(flatten)]
    counts: Counts,
}

impl DatabaseStats {
    fn new(Group { name, tally, series, .. }: Group) -> Self {
        let Tally { written_rows, received_bytes, sent_bytes, .. } = tally.clone().unwrap_or_default();
        DatabaseStats { database: name, written_rows, received_bytes, sent_bytes, counts: Counts::new(tally, series) }
    }

    fn row(&self) -> Vec<String> {
        let mut row = self.counts.row(self.database.clone());
        row.splice(1..1, [self.written_rows, self.received_bytes, self.sent_bytes].map(|count| count.to_string()));
        row
    }
}

/// Calls by outcome. `refused`: invalid or conflicting; `denied`: not authorized; `retry`: may succeed later.
#[derive(Debug, Serialize)]
struct Counts {
    calls: u64,
    ok: u64,
    refused: u64,
    denied: u64,
    retry: u64,
    error: u64,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    last_error: Option<String>,
    series: Vec<u64>,
}

fn count_failures(tally: &Tally) -> u64 {
    tally.refused + tally.denied + tally.retry + tally.error
}

impl Counts {
    fn new(tally: Option<Tally>, series: Vec<u64>) -> Self {
        let tally = tally.unwrap_or_default();
        let failures = count_failures(&tally);
        let Tally { ok, refused, denied, retry, error, p50_ms, p99_ms, last_error, .. } = tally;
        let last_error = (failures > 0).then_some(last_error);
        Counts { calls: ok + failures, ok, refused, denied, retry, error, p50_ms, p99_ms, last_error, series }
    }

    fn row(&self, name: String) -> Vec<String> {
        let counts = [self.calls, self.refused, self.denied, self.retry, self.error].map(|count| count.to_string());
        let times = [self.p50_ms, self.p99_ms].map(|ms| or_dash(ms.map(|ms| format!("{ms:.1}"))));
        let error = or_dash(self.last_error.as_deref().map(one_line));
        [name].into_iter().chain(counts).chain(times).chain([error]).collect()
    }
}

impl From<ListCallsResponse> for CallStats {
    fn from(response: ListCallsResponse) -> Self {
        let ListCallsResponse { step_ms, end_ms, nodes, missing, in_flight, steps, methods, users, slow, databases } =
            response;
        let series = Series {
            calls: steps.iter().map(|step| step.ok + count_failures(step)).collect(),
            failures: steps.iter().map(count_failures).collect(),
            p50_ms: steps.iter().map(|step| step.p50_ms).collect(),
            p99_ms: steps.iter().map(|step| step.p99_ms).collect(),
        };
        let method = |Group { name, service, tally, series }| MethodStats {
            method: name,
            service,
            counts: Counts::new(tally, series),
        };
        let user = |Group { name, tally, series, .. }| UserStats { user: name, counts: Counts::new(tally, series) };
        let methods = methods.into_iter().map(method).collect();
        let users = users.into_iter().map(user).collect();
        let databases = databases.into_iter().map(DatabaseStats::new).collect();
        CallStats { step_ms, end_ms, nodes, missing, in_flight, series, methods, users, databases, slow }
    }
}

fn slow_row(call: &SlowCall) -> Vec<String> {
    let phases = call.phases.iter().take(SLOW_PHASES_MAX).map(|phase| format!("{} {:.0}", phase.name, phase.ms));
    let node = call.node.to_string();
    let took = format!("{:.0}", call.took_ms);
    let phases = phases.collect::<Vec<_>>().join(", ");
    vec![
        call.method.clone(),
        format_time(call.time_ms),
        node,
        text_or_dash(&call.user),
        call.outcome.clone(),
        took,
        phases,
    ]
}

impl Report for CallStats {
    fn table(&self) -> String {
        let minutes = self.series.calls.len() as u64 * self.step_ms / 60_000;
        let calls: u64 = self.series.calls.iter().sum();
        let mut summary = format!("{calls} calls in {minutes} min, {} in flight", self.in_flight);
        for node in &self.missing {
            summary += &format!("; node {node} did not answer");
        }
        let mut parts = vec![summary];
        if !self.methods.is_empty() {
            let header = |first| [&[first][..], &COUNT_COLUMNS].concat();
            let methods = self.methods.iter().map(|stats| {
                let service = stats.service.rsplit('.').next().unwrap_or_default();
                stats.counts.row(format!("{service}/{}", stats.method))
            });
            parts.push(table(&header("METHOD"), methods));
            parts.push(table(
                &header("USER"),
                self.users.iter().map(|stats| stats.counts.row(text_or_dash(&stats.user))),
            ));
        }
        if !self.databases.is_empty() {
            let header = [&["DATABASE"][..], &TRAFFIC_COLUMNS, &COUNT_COLUMNS].concat();
            parts.push(table(&header, self.databases.iter().map(DatabaseStats::row)));
        }
        if !self.slow.is_empty() {
            parts.push(table(&SLOW_HEADER, self.slow.iter().take(SLOW_CALLS_MAX).map(slow_row)));
        }
        parts.iter().map(|part| part.trim_end()).collect::<Vec<_>>().join("\n\n")
    }
}
