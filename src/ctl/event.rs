//! `roostctl event list`: committed changes, one per line.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::{Subcommand, value_parser};
use futures::{StreamExt, stream};
use serde::Serialize;

use super::data::{self, time};
use super::exit::{Failure, one_line};
use super::output::{Report, note, warn};
use super::session::Session;
use super::{Context, config, option};
use roost_core::client::data::Filter;
use roost_core::pb::catalog::InspectCollectionRequest;
use roost_core::pb::monitor::monitor_client::MonitorClient;
use roost_core::pb::monitor::{Event, ReadEventsRequest, ReadEventsResponse};
use roost_core::pb::settings::Setting;
use roost_core::state::DEFAULT_DATABASE;
use roost_core::state::journal::{COLLECTION, IMPORT, INDEX, KINDS, LOAD, RESTORE, SETTING};

const JSON: &str = "\
JSON: one object a line: {\"id\", \"time_ms\", \"kind\", \"action\", \"subject\", \"collection_id\", \"detail\",
  \"source\", \"user\", \"shown\": {\"subject\", \"detail\"}: for people, with names for ids where they are known},
  and with --stale \"stale\": true if no leader answered.
Missed events are reported on stderr.";
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Events matter more than their names: after this time the remaining ids stay ids.
const NAMES_WAIT: Duration = Duration::from_secs(1);
const LOOKUPS_AT_ONCE: usize = 8;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show events, oldest first
    #[command(after_help = JSON)]
    List {
        /// Only events of these kinds
        #[arg(long, value_delimiter = ',', ignore_case = true, value_parser = option::word(KINDS))]
        kind: Vec<String>,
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

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    let Command::List { kind: kinds, last, after, follow, stale } = command;
    let limit = if after.is_some() { 0 } else { last };
    let mut request = ReadEventsRequest { after, kinds, limit, wait: false, allow_stale: stale };
    let timeout = context.dialer.timeout;
    let (mut found, mut names) = read(context, &request, Instant::now() + timeout).await?;
    if found.stale {
        warn("no leader answered, so the node may lack the latest events");
    }
    loop {
        if found.missed > 0 {
            note(&format!("roostctl: missed {} events, which are no longer stored", found.missed));
        }
        let stale = stale.then_some(found.stale);
        for event in &found.events {
            context.output.print_line(&Line { event, shown: names.shown(event), stale })?;
        }
        if !found.more && !follow {
            return Ok(());
        }
        (request.after, request.limit, request.wait) = (Some(found.revision), 0, follow);
        // A call that waits for events may use up a whole timeout before another node is tried.
        let deadline = Instant::now() + if follow { timeout * 2 } else { timeout };
        (found, names) = loop {
            match read(context, &request, deadline.min(Instant::now() + timeout)).await {
                Err(_) if Instant::now() + RETRY_PAUSE < deadline => tokio::time::sleep(RETRY_PAUSE).await,
                outcome => break outcome?,
            }
        };
    }
}

async fn read(
    context: &Context,
    request: &ReadEventsRequest,
    deadline: Instant,
) -> Result<(ReadEventsResponse, Names), Failure> {
    let session = match request.allow_stale {
        true => context.dialer.any().await?,
        false => context.dialer.with_leader_until(deadline.into()).await?,
    };
    let found = ask(&session, request.clone()).await?;
    let mut names = Names::default();
    names.learn(&found.events);
    if !found.stale {
        _ = tokio::time::timeout(NAMES_WAIT, names.look_up(&session, &found.events)).await;
    }
    Ok((found, names))
}

async fn ask(session: &Session, request: ReadEventsRequest) -> Result<ReadEventsResponse, Failure> {
    session.of(request, async |channel, it| MonitorClient::new(channel).read_events(it).await).await
}

/// What stored events lack: they name most things by id, and have no values of settings.
#[derive(Default)]
struct Names {
    collections: BTreeMap<i64, String>,
    indexes: BTreeMap<String, String>,
    /// By the id of a setting's last event, since earlier ones had other values.
    values: BTreeMap<u64, String>,
}

/// Whether the event concerns a collection that it does not name.
fn lacks_collection(event: &Event) -> bool {
    event.collection_id != 0 && ![COLLECTION, IMPORT, RESTORE].contains(&event.kind.as_str())
}

impl Names {
    fn learn(&mut self, events: &[Event]) {
        for event in events.iter().rev().filter(|event| event.kind == COLLECTION) {
            self.collections.entry(event.collection_id).or_insert_with(|| event.subject.clone());
        }
    }

    async fn look_up(&mut self, session: &Session, events: &[Event]) {
        let of_kind = |kind| events.iter().filter(move |event| event.kind == kind);
        let last: BTreeMap<&str, u64> = of_kind(SETTING).map(|event| (event.subject.as_str(), event.id)).collect();
        if !last.is_empty() {
            let nodes = config::ask(session, false).await.unwrap_or_default().nodes;
            for setting in nodes.iter().flat_map(|node| &node.settings) {
                self.values.extend(last.get(config::stored_name(&setting.key)).map(|id| (*id, value(setting))));
            }
        }
        let ids: BTreeSet<i64> = events.iter().filter(|it| lacks_collection(it)).map(|it| it.collection_id).collect();
        let mut named = stream::iter(&ids).map(|id| collection(session, *id)).buffer_unordered(LOOKUPS_AT_ONCE);
        while let Some(name) = named.next().await {
            self.collections.extend(name);
        }
        // Of a dropped collection, only its events still have the name.
        if ids.iter().any(|id| !self.collections.contains_key(id)) {
            let request = ReadEventsRequest { kinds: vec![COLLECTION.to_owned()], ..Default::default() };
            self.learn(&ask(session, request).await.unwrap_or_default().events);
        }
        for id in of_kind(INDEX).map(|event| event.collection_id).collect::<BTreeSet<_>>() {
            let filter = Filter { collection: id.to_string(), ..Default::default() };
            let listed = session.of(filter, async |channel, it| data::client(channel).list_indexes(it).await).await;
            self.indexes.extend(listed.unwrap_or_default().indexes.into_iter().map(|it| (it.id.to_string(), it.name)));
        }
    }

    fn shown(&self, event: &Event) -> Shown {
        let collection = self.collections.get(&event.collection_id).filter(|_| lacks_collection(event));
        let own = self.indexes.get(&event.subject).filter(|_| event.kind == INDEX).unwrap_or(&event.subject);
        let subject = match (event.kind.as_str(), collection) {
            (SETTING, _) => config::spelled(own).to_owned(),
            (LOAD, Some(collection)) => format!("of {collection}"),
            (_, Some(collection)) => format!("{own} of {collection}"),
            (_, None) => own.clone(),
        };
        // Stored texts have the plural for every count, and must stay as they are.
        let singular = |text: String, noun| text.replace(&format!(" 1 {noun}s"), &format!(" 1 {noun}"));
        let detail = ["partition", "record", "row", "segment"].into_iter().fold(format!(" {}", event.detail), singular);
        Shown { subject, detail: self.values.get(&event.id).unwrap_or(&detail).trim_start().to_owned() }
    }
}

async fn collection(session: &Session, id: i64) -> Option<(i64, String)> {
    let request = InspectCollectionRequest { collection_id: id, ..Default::default() };
    let found = session.catalog(request, async |mut client, it| client.inspect_collection(it).await).await.ok()?;
    let (database, name) = found.description.map(|it| (it.db_name, it.collection_name))?;
    Some((id, if [DEFAULT_DATABASE, ""].contains(&database.as_str()) { name } else { format!("{database}.{name}") }))
}

fn value(setting: &Setting) -> String {
    let [now, default] = [&setting.value, &setting.default_value].map(|it| if it.is_empty() { "empty" } else { it });
    match &setting.pending {
        Some(next) => format!("from {now} to {next} after a restart"),
        None if now == default => format!("now {now}"),
        None => format!("now {now}, by default {default}"),
    }
}

#[derive(Debug, Serialize)]
struct Shown {
    subject: String,
    detail: String,
}

#[derive(Debug, Serialize)]
struct Line<'e> {
    #[serde(flatten)]
    event: &'e Event,
    shown: Shown,
    #[serde(skip_serializing_if = "Option::is_none")]
    stale: Option<bool>,
}

impl Report for Line<'_> {
    fn table(&self) -> String {
        let (Event { id, time_ms, kind, action, source, user, .. }, Shown { subject, detail }) =
            (self.event, &self.shown);
        let detail = if detail.is_empty() { String::new() } else { format!(": {detail}") };
        let by = if user.is_empty() { source.clone() } else { format!("{user} at {source}") };
        format!("{id:>8} {} {}", time(*time_ms), one_line(&format!("{kind} {subject} {action}{detail} (by {by})")))
    }
}
