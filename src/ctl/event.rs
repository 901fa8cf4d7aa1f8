//! `roostctl event list`: prints the cluster's events (committed changes), one per line.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::{Subcommand, value_parser};
use futures::{StreamExt, stream};
use roost_cluster::client::data::Filter;
use roost_state_machine::pb::catalog::InspectCollectionRequest;
use roost_state_machine::pb::monitor::monitor_client::MonitorClient;
use roost_state_machine::pb::monitor::{Event, ReadEventsRequest, ReadEventsResponse};
use roost_state_machine::pb::settings::Setting;
use roost_state_machine::state::catalog::name::QualifiedName;
use roost_state_machine::state::cluster::journal::{COLLECTION, IMPORT, INDEX, KINDS, LOAD, RESTORE, SETTING};
use serde::Serialize;

use super::context::Context;
use super::data::{self, format_time};
use super::exit::{CtlError, one_line};
use super::output::{Report, note, warn};
use super::session::CtlSession;
use super::{config, option};

const JSON_HELP: &str = "\
JSON: one object a line: {\"id\", \"time_ms\", \"kind\", \"action\", \"subject\", \"collection_id\", \"detail\",
  \"source\", \"user\", \"database\": of a collection that is the subject, or empty,
  \"shown\": {\"subject\", \"detail\"}: for people, with names for ids where they are known},
  and with --stale \"stale\": true if no leader answered.
Missed events are reported on stderr.";
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Name lookups must not hold up the events: after this timeout, unresolved ids are printed as they are.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const LOOKUP_CONCURRENCY: usize = 8;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show events, oldest first
    #[command(after_help = JSON_HELP)]
    List {
        /// Only events of these kinds
        #[arg(long, value_delimiter = ',', ignore_case = true, value_parser = option::one_of(KINDS))]
        kind: Vec<String>,
        /// Only events of the collection with this id
        #[arg(long, value_name = "ID")]
        collection_id: Option<i64>,
        /// Number of the newest events to show
        #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20, conflicts_with = "after")]
        #[arg(value_parser = value_parser!(u32).range(1..=1000))]
        last: u32,
        /// Show every event after this one
        #[arg(long, value_name = "ID")]
        after: Option<u64>,
        /// Continue with new events, on another node if this one fails
        #[arg(short, long)]
        follow: bool,
        /// Without a leader, show the events that the node has
        #[arg(long, conflicts_with = "follow")]
        stale: bool,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    let Command::List { kind: kinds, collection_id, last, after, follow, stale } = command;
    let limit = if after.is_some() { 0 } else { last };
    let mut request = ReadEventsRequest { after, kinds, limit, wait: false, allow_stale: stale, collection_id };
    let timeout = ctx.dialer.timeout;
    let (mut response, mut names) = read_with_names(ctx, &request, Instant::now() + timeout).await?;
    if response.stale {
        warn("no leader answered, so the node may lack the latest events");
    }
    loop {
        if response.missed > 0 {
            note(&format!("roostctl: missed {} events, which are no longer stored", response.missed));
        }
        let stale = stale.then_some(response.stale);
        // An older node does not filter by collection.
        for event in response.events.iter().filter(|event| collection_id.is_none_or(|id| id == event.collection_id)) {
            ctx.output.print_line(&EventView { event, shown: names.display_text(event), stale })?;
        }
        if !response.more && !follow {
            return Ok(());
        }
        request.after = Some(response.revision);
        request.limit = 0;
        request.wait = follow;
        // A call that waits for events may use up a whole timeout before another node is tried.
        let deadline = Instant::now() + if follow { timeout * 2 } else { timeout };
        (response, names) = loop {
            match read_with_names(ctx, &request, deadline.min(Instant::now() + timeout)).await {
                Err(_) if Instant::now() + RETRY_DELAY < deadline => tokio::time::sleep(RETRY_DELAY).await,
                outcome => break outcome?,
            }
        };
    }
}

async fn read_with_names(
    ctx: &Context,
    request: &ReadEventsRequest,
    deadline: Instant,
) -> Result<(ReadEventsResponse, NameResolver), CtlError> {
    let session = if request.allow_stale {
        ctx.dialer.any_node().await?
    } else {
        ctx.dialer.with_leader_until(deadline.into()).await?
    };
    let response = read_events(&session, request.clone()).await?;
    let mut names = NameResolver::default();
    names.add_from_events(&response.events);
    if !response.stale {
        _ = tokio::time::timeout(LOOKUP_TIMEOUT, names.resolve(&session, &response.events)).await;
    }
    Ok((response, names))
}

async fn read_events(session: &CtlSession, request: ReadEventsRequest) -> Result<ReadEventsResponse, CtlError> {
    session.call(request, async |channel, req| MonitorClient::new(channel).read_events(req).await).await
}

/// Supplies names and setting values for display. Stored events refer to most objects by id and hold no values.
#[derive(Default)]
struct NameResolver {
    /// The database and the name of each collection.
    collections: BTreeMap<i64, (String, String)>,
    indexes: BTreeMap<String, String>,
    /// Current setting values, keyed by the id of each setting's last event, since earlier events set other values.
    values: BTreeMap<u64, String>,
}

/// Whether the event refers to a collection, and lacks its name or its database.
fn needs_name(event: &Event) -> bool {
    event.collection_id != 0 && event.database.is_empty()
}

impl NameResolver {
    fn add_from_events(&mut self, events: &[Event]) {
        for event in events.iter().rev().filter(|event| event.kind == COLLECTION) {
            let (database, _) =
                self.collections.entry(event.collection_id).or_insert_with(|| (String::new(), event.subject.clone()));
            if database.is_empty() {
                database.clone_from(&event.database);
            }
        }
    }

    async fn resolve(&mut self, session: &CtlSession, events: &[Event]) {
        let of_kind = |kind| events.iter().filter(move |event| event.kind == kind);
        let last: BTreeMap<&str, u64> = of_kind(SETTING).map(|event| (event.subject.as_str(), event.id)).collect();
        if !last.is_empty() {
            let nodes = config::fetch_settings(session, false).await.unwrap_or_default().nodes;
            for setting in nodes.iter().flat_map(|node| &node.settings) {
                self.values.extend(last.get(config::stored_name(&setting.key)).map(|id| (*id, format_value(setting))));
            }
        }
        let ids: BTreeSet<i64> = events.iter().filter(|x| needs_name(x)).map(|x| x.collection_id).collect();
        let mut lookups = stream::iter(&ids).map(|id| fetch_name(session, *id)).buffer_unordered(LOOKUP_CONCURRENCY);
        while let Some(name) = lookups.next().await {
            self.collections.extend(name);
        }
        // The name of a dropped collection survives only in its events.
        if ids.iter().any(|id| !self.collections.contains_key(id)) {
            let request = ReadEventsRequest { kinds: vec![COLLECTION.to_owned()], ..Default::default() };
            self.add_from_events(&read_events(session, request).await.unwrap_or_default().events);
        }
        for id in of_kind(INDEX).map(|event| event.collection_id).collect::<BTreeSet<_>>() {
            let filter = Filter { collection: id.to_string(), ..Default::default() };
            let response = session.call(filter, async |channel, x| data::client(channel).list_indexes(x).await).await;
            self.indexes.extend(response.unwrap_or_default().indexes.into_iter().map(|x| (x.id.to_string(), x.name)));
        }
    }

    fn display_text(&self, event: &Event) -> DisplayText {
        let known = self.collections.get(&event.collection_id);
        let collection = known.map(|(database, name)| QualifiedName::new(database, name));
        let database = known.filter(|_| needs_name(event)).map_or(&event.database, |(database, _)| database);
        let name = self.indexes.get(&event.subject).filter(|_| event.kind == INDEX).unwrap_or(&event.subject);
        let subject = match (event.kind.as_str(), collection) {
            (SETTING, _) => config::display_name(name).to_owned(),
            (COLLECTION | RESTORE, _) => QualifiedName::new(database, name).to_string(),
            (IMPORT, _) => name.clone(),
            (LOAD, Some(collection)) => format!("of {collection}"),
            (_, Some(collection)) => format!("{name} of {collection}"),
            (_, None) => name.clone(),
        };
        // Stored details use the plural even for a count of 1. They must not change, so fix the grammar for display.
        let singular = |text: String, noun| text.replace(&format!(" 1 {noun}s"), &format!(" 1 {noun}"));
        let detail = ["partition", "record", "row", "segment"].into_iter().fold(format!(" {}", event.detail), singular);
        let detail = match detail.strip_prefix(" into ").filter(|_| event.kind == IMPORT) {
            Some(target) => format!("into {}", QualifiedName::new(database, target)),
            None => detail,
        };
        DisplayText { subject, detail: self.values.get(&event.id).unwrap_or(&detail).trim_start().to_owned() }
    }
}

async fn fetch_name(session: &CtlSession, id: i64) -> Option<(i64, (String, String))> {
    let request = InspectCollectionRequest { collection_id: id, ..Default::default() };
    let resp =
        session.call_catalog(request, async |mut client, req| client.inspect_collection(req).await).await.ok()?;
    Some((id, resp.description.map(|found| (found.db_name, found.collection_name))?))
}

fn format_value(setting: &Setting) -> String {
    let [now, default] = [&setting.value, &setting.default_value].map(|v| if v.is_empty() { "empty" } else { v });
    match &setting.pending {
        Some(next) => format!("from {now} to {next} after a restart"),
        None if now == default => format!("now {now}"),
        None => format!("now {now}, by default {default}"),
    }
}

#[derive(Debug, Serialize)]
struct DisplayText {
    subject: String,
    detail: String,
}

#[derive(Debug, Serialize)]
struct EventView<'e> {
    #[serde(flatten)]
    event: &'e Event,
    shown: DisplayText,
    #[serde(skip_serializing_if = "Option::is_none")]
    stale: Option<bool>,
}

impl Report for EventView<'_> {
    fn table(&self) -> String {
        let Event { id, time_ms, kind, action, source, user, .. } = self.event;
        let DisplayText { subject, detail } = &self.shown;
        let detail = if detail.is_empty() { String::new() } else { format!(": {detail}") };
        let actor = if user.is_empty() { source.clone() } else { format!("{user} at {source}") };
        format!(
            "{id:>8} {} {}",
            format_time(*time_ms),
            one_line(&format!("{kind} {subject} {action}{detail} (by {actor})"))
        )
    }
}
