//! `roostctl ceiling list|set|unset`: manages the limits of a database that its own users can only lower.

use clap::Subcommand;
use roost_config::value::parse_bytes;
use roost_state_machine::limits;
use roost_state_machine::pb::access::ceilings_client::CeilingsClient;
use roost_state_machine::pb::access::{
    DatabaseLimits, Limit, ListCeilingsRequest, ListCeilingsResponse, SetCeilingsRequest,
};
use roost_state_machine::state::Ceiling;

use super::context::Context;
use super::exit::CtlError;
use super::option;
use super::output::{Report, or_dash, table, warn};
use super::time::{format_span, parse_span_ms};

const JSON_HELP: &str = "\
JSON: {\"databases\": [{\"database\", \"resource_groups\": [name], \"limits\": [{\"name\", \"ceiling\": or null,
  \"effective\": what holds, with settings and properties, or null, \"used\": null for a rate}]}]}
Sizes are bytes, and the history is in milliseconds.";
const NAMES: [&str; 10] = [
    "insert",
    "delete",
    "search",
    "query",
    "ddl",
    "disk",
    "memory",
    "collections",
    "history",
    Ceiling::RESOURCE_GROUPS,
];
const SIZE_UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the limits of a database and what it uses, or those of all that have a ceiling
    #[command(after_help = JSON_HELP)]
    List { database: Option<String> },
    /// Set ceilings of a database; its others stay
    #[command(after_help = JSON_HELP)]
    Set {
        database: String,
        #[command(flatten)]
        ceilings: Ceilings,
    },
    /// Remove ceilings of a database; the cluster's settings then hold
    #[command(after_help = JSON_HELP)]
    Unset {
        database: String,
        #[arg(required = true, ignore_case = true, value_parser = option::one_of(&NAMES))]
        ceilings: Vec<String>,
    },
}

#[derive(Debug, clap::Args)]
#[group(id = "any_ceiling", required = true, multiple = true)]
pub struct Ceilings {
    /// Bytes of inserts and upserts a second, such as 10MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    insert: Option<u64>,
    /// Bytes of deletes a second
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    delete: Option<u64>,
    /// Searched vectors a second
    #[arg(long, value_name = "N")]
    search: Option<u64>,
    /// Queries a second
    #[arg(long, value_name = "N")]
    query: Option<u64>,
    /// Calls a second about each of collections, partitions, indexes, flushes and compactions
    #[arg(long, value_name = "N")]
    ddl: Option<u64>,
    /// Size of its files in the object store, such as 100GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    disk: Option<u64>,
    /// Size of its loaded rows, in all replicas
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    memory: Option<u64>,
    /// Number of collections
    #[arg(long, value_name = "N")]
    collections: Option<u64>,
    /// How far back its collections can be restored or undropped, such as 7d; their old files stay that long
    #[arg(long, value_name = "TIME", value_parser = parse_span_ms)]
    history: Option<u64>,
    /// The only groups that it may use, and that only databases which list them may use; replicas move
    #[arg(long, value_name = "GROUP,...", value_delimiter = ',')]
    resource_groups: Vec<String>,
}

impl Ceilings {
    fn into_request(self, database: String) -> SetCeilingsRequest {
        let Ceilings { insert, delete, search, query, ddl, disk, memory, collections, history, resource_groups } = self;
        let amounts = [insert, delete, search, query, ddl, disk, memory, collections, history];
        let amounts = Ceiling::ALL.into_iter().zip(amounts);
        let set = amounts.filter_map(|(ceiling, amount)| Some((ceiling.name().to_owned(), amount?))).collect();
        SetCeilingsRequest { database, set, unset: Vec::new(), resource_groups }
    }
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    let request = match command {
        Command::List { database } => return list(ctx, database.unwrap_or_default()).await,
        Command::Set { database, ceilings } => ceilings.into_request(database),
        Command::Unset { database, ceilings } => SetCeilingsRequest { database, unset: ceilings, ..Default::default() },
    };
    let session = ctx.dialer.with_leader().await?;
    let response =
        session.call(request, async |channel, req| CeilingsClient::new(channel).set_ceilings(req).await).await?;
    let limits = response.databases.iter().flat_map(|database| &database.limits);
    for limit in limits.filter(|limit| limit.ceiling.is_some() && limit.effective.is_none()) {
        warn(&format!("the ceiling {} has no effect: see `roostctl config show quota --changed`", limit.name));
    }
    ctx.output.print(&response)
}

async fn list(ctx: &Context, database: String) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let response = session.call(ListCeilingsRequest { database }, async |channel, req| {
        CeilingsClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX).list_ceilings(req).await
    });
    ctx.output.print(&response.await?)
}

fn format_size(bytes: f64) -> String {
    let steps = (1..SIZE_UNITS.len()).take_while(|steps| bytes >= 1024_f64.powi(*steps as i32)).count();
    let amount = (bytes / 1024_f64.powi(steps as i32) * 100.0).round() / 100.0;
    format!("{amount} {}", SIZE_UNITS[steps])
}

fn format_amount(name: &str, amount: f64) -> String {
    match Ceiling::from_name(name) {
        Some(Ceiling::Insert | Ceiling::Delete) => format!("{}/s", format_size(amount)),
        Some(Ceiling::Search | Ceiling::Query | Ceiling::Ddl) => format!("{amount}/s"),
        Some(Ceiling::Disk | Ceiling::Memory) => format_size(amount),
        Some(Ceiling::History) => format_span(amount as u64),
        Some(Ceiling::Collections) | None => amount.to_string(),
    }
}

fn rows(DatabaseLimits { database, limits, resource_groups }: &DatabaseLimits) -> Vec<Vec<String>> {
    let row = |Limit { name, ceiling, effective, used }: &Limit| {
        let amounts = [ceiling.map(|amount| amount as f64), *effective, used.map(|amount| amount as f64)];
        let amounts = amounts.map(|amount| or_dash(amount.map(|amount| format_amount(name, amount))));
        [database.clone(), name.clone()].into_iter().chain(amounts).collect()
    };
    let groups = or_dash(Some(resource_groups.join(",")).filter(|groups| !groups.is_empty()));
    let groups = vec![database.clone(), Ceiling::RESOURCE_GROUPS.to_owned(), groups.clone(), groups, "-".to_owned()];
    limits.iter().map(row).chain([groups]).collect()
}

impl Report for ListCeilingsResponse {
    fn table(&self) -> String {
        table(&["DATABASE", "LIMIT", "CEILING", "IN_EFFECT", "USED"], self.databases.iter().flat_map(rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_ceiling_has_a_name_and_a_unit() {
        assert_eq!(NAMES[..9], Ceiling::ALL.map(Ceiling::name));
        let shown = [("insert", 1536.0), ("search", 0.5), ("disk", 1023.0), ("memory", 2_f64.powi(30))];
        let shown = shown.map(|(name, amount)| format_amount(name, amount));
        assert_eq!(shown, ["1.5 KiB/s", "0.5/s", "1023 B", "1 GiB"]);
        assert_eq!(format_amount("history", 604_800e3), "7d");
    }
}
