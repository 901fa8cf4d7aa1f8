//! `roostctl quota list|describe`: shows quota usage and rate limits.

use clap::Subcommand;
use roost_milvus::proxies::ProxyStatus;
use roost_milvus::proxies::report::{DenialInfo, FactorInfo, ObjectCount, QuotaReport, RateInfo};
use roost_milvus::quota::RateScope;
use roost_milvus::quota::load::NodeLoadInfo;
use roost_state_machine::pb::internal::GetQuotaMetricsRequest;

use super::context::Context;
use super::exit::{CtlError, one_line};
use super::output::{Report, format_pairs, or_dash, table};

const LIST_JSON: &str =
    "JSON: {\"counts\": [{\"what\", \"database\", \"used\", \"limit\"}]}; without a database: for the whole cluster";
const DESCRIBE_JSON: &str = "JSON: {\"enabled\", \"collect_interval_ms\", \"nodes\", \"rates\": [{\"rate_type\", \
    \"level\", \"limit\", \"share\"}], \"denials\": [{\"level\", \"database\", \"state\", \"rate_type\", \"code\", \
    \"reason\"}], \"counts\", \"proxies\": [{\"id\", \"address\", \"version\", \"stale\", \"rates_set\", \"error\"}], \
    \"loads\": [{\"id\", \"role\", \"address\", \"memory_ratio\", \"time_tick_delay_ms\", \
    \"collections\", \"error\"}], \
    \"factors\": [{\"collection_id\", \"factor\", \"code\"}]}; \
    rates are in calls, bytes or vectors a second";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the number of databases, collections, users..., and their limits
    #[command(after_help = LIST_JSON)]
    List,
    /// Show rate limits, each node's share, denied requests and the state of the proxies
    #[command(after_help = DESCRIBE_JSON)]
    Describe,
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let rpc = session
        .call_root(GetQuotaMetricsRequest::default(), async |mut client, req| client.get_quota_metrics(req).await);
    let json = rpc.await?.metrics_info;
    let report: QuotaReport = serde_json::from_str(&json)
        .map_err(|error| CtlError::Failed(format!("{} sent an invalid report: {error}", session.node)))?;
    match command {
        Command::List => ctx.output.print(&Counts { counts: report.counts }),
        Command::Describe => ctx.output.print(&report),
    }
}

#[derive(Debug, serde::Serialize)]
struct Counts {
    counts: Vec<ObjectCount>,
}

impl Report for Counts {
    fn table(&self) -> String {
        let row = |ObjectCount { what, database, used, limit }: &ObjectCount| {
            let scope = if database.is_empty() { "(cluster)" } else { database };
            vec![what.clone(), scope.to_owned(), used.to_string(), limit.to_string()]
        };
        table(&["WHAT", "DATABASE", "USED", "LIMIT"], self.counts.iter().map(row))
    }
}

impl Report for QuotaReport {
    fn table(&self) -> String {
        let head = format_pairs(&[
            ("enabled", self.enabled.to_string()),
            ("sent to proxies", format!("every {} ms", self.collect_interval_ms)),
            ("nodes", self.nodes.to_string()),
        ]);
        let rate = |RateInfo { rate_type, level, limit, share }: &RateInfo| {
            vec![rate_type.clone(), level_label(*level).to_owned(), limit.to_string(), format!("{share:.4}")]
        };
        let denial = |line: &DenialInfo| {
            let scope = if line.database.is_empty() { "(cluster)" } else { &line.database };
            vec![line.state.clone(), or_dash(line.rate_type.clone()), scope.to_owned(), line.reason.clone()]
        };
        let mut parts = vec![head];
        if !self.rates.is_empty() {
            parts.push(table(&["RATE", "OF", "LIMIT/S", "ONE NODE/S"], self.rates.iter().map(rate)));
        }
        if !self.denials.is_empty() {
            parts.push(table(&["DENIED", "RATE", "DATABASE", "REASON"], self.denials.iter().map(denial)));
        }
        let proxy = |line: &ProxyStatus| {
            // `stale` counts pending cache invalidations. `rates_set`: the proxy has the current leader's rates.
            let ProxyStatus { id, address, version, stale, rates_set, error } = line;
            let error = or_dash(error.as_deref().map(one_line));
            vec![id.to_string(), address.clone(), version.clone(), stale.to_string(), rates_set.to_string(), error]
        };
        if !self.proxies.is_empty() {
            let header = ["PROXY", "ADDRESS", "VERSION", "STALE", "RATES", "ERROR"];
            parts.push(table(&header, self.proxies.iter().map(proxy)));
        }
        let node = |line: &NodeLoadInfo| {
            let memory = line.memory_ratio.map(|ratio| format!("{:.0} %", ratio * 100.0));
            let lag = line.time_tick_delay_ms.map(|delay| format!("{delay} ms"));
            let error = or_dash(line.error.as_deref().map(one_line));
            let id = line.id.to_string();
            let collections = line.collections.to_string();
            vec![id, line.role.clone(), line.address.clone(), or_dash(memory), or_dash(lag), collections, error]
        };
        if !self.loads.is_empty() {
            let header = ["NODE", "ROLE", "ADDRESS", "MEMORY", "BEHIND", "COLLECTIONS", "ERROR"];
            parts.push(table(&header, self.loads.iter().map(node)));
        }
        let factor = |FactorInfo { collection_id, factor, code }: &FactorInfo| {
            vec![collection_id.to_string(), format!("{factor:.3}"), code.clone()]
        };
        if !self.factors.is_empty() {
            parts.push(table(&["COLLECTION", "RATE OF WRITES", "BECAUSE OF"], self.factors.iter().map(factor)));
        }
        parts.join("\n\n")
    }
}

fn level_label(level: RateScope) -> &'static str {
    match level {
        RateScope::Cluster => "the cluster",
        RateScope::Database => "each database",
        RateScope::Collection => "each collection",
        RateScope::Partition => "each partition",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_for_people_and_for_programs() {
        let report = QuotaReport {
            enabled: true,
            collect_interval_ms: 3000,
            nodes: 3,
            denials: vec![DenialInfo {
                level: RateScope::Database,
                database: "shelf".into(),
                state: "DenyToDDL".into(),
                rate_type: None,
                code: "ForceDeny".into(),
                reason: "why".into(),
            }],
            rates: vec![RateInfo {
                rate_type: "DDLFlush".into(),
                level: RateScope::Collection,
                limit: 0.1,
                share: 0.1 / 3.0,
            }],
            ..QuotaReport::default()
        };
        let people = "enabled:         true\nsent to proxies: every 3000 ms\nnodes:           3\n\n\
                      RATE      OF               LIMIT/S  ONE NODE/S\nDDLFlush  each collection  0.1      0.0333\n\n\
                      DENIED     RATE  DATABASE  REASON\nDenyToDDL  -     shelf     why";
        assert_eq!(report.table(), people);
        let programs = serde_json::to_string(&report).unwrap();
        assert!(programs.contains(r#""state":"DenyToDDL","rate_type":null"#), "{programs}");
        assert!(programs.contains(r#"{"rate_type":"DDLFlush","level":"collection","limit":0.1,"#), "{programs}");
        assert_eq!(serde_json::from_str::<QuotaReport>(&programs).unwrap(), report);
        let counts = vec![ObjectCount { what: "collections".into(), database: "a".into(), used: 2, limit: 9 }];
        let text = Counts { counts }.table();
        assert_eq!(text, "WHAT         DATABASE  USED  LIMIT\ncollections  a         2     9");
    }
}
