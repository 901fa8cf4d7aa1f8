//! The event journal: recent cluster events for operators and their tools. An event is written in the same transaction
//! as its change, so all nodes have the same events with the same ids, even after a restart.

use std::fmt::Display;
use std::io;

use roost_machine::kv::{Read, Txn};

use super::worker;
use crate::pb::{monitor, store};
use crate::state::engine::limits::test_scaled;
use crate::state::engine::tables::{JOURNAL, JOURNAL_HEAD};
use crate::state::{Command, CommandContext, Event, View};

pub const MAX_EVENTS: u64 = 65_536;

pub const DATABASE: &str = "database";
pub const COLLECTION: &str = "collection";
pub const PARTITION: &str = "partition";
pub const INDEX: &str = "index";
pub const SEGMENT: &str = "segment";
pub const COMPACTION: &str = "compaction";
pub const COLLECTION_SNAPSHOT: &str = "collection-snapshot";
pub const RESTORE: &str = "restore";
pub const CHANNEL: &str = "channel";
pub const NODE: &str = "node";
pub const LOAD: &str = "load";
pub const LEADER: &str = "leader";
pub const SETTING: &str = "setting";
pub const MIGRATION: &str = "migration";
pub const OPERATOR: &str = "operator";
pub const FEATURE: &str = "feature";
pub const FILE_RESOURCE: &str = "file-resource";
pub const IMPORT: &str = "import";
pub const KINDS: &[&str] = &[
    DATABASE,
    COLLECTION,
    PARTITION,
    INDEX,
    SEGMENT,
    COMPACTION,
    CHANNEL,
    NODE,
    LOAD,
    LEADER,
    SETTING,
    MIGRATION,
    OPERATOR,
    FEATURE,
    FILE_RESOURCE,
    IMPORT,
    COLLECTION_SNAPSHOT,
    RESTORE,
];

/// An event that is not written yet.
#[must_use]
pub(crate) struct EventBuilder(monitor::Event);

pub(crate) fn event(kind: &str, action: &str, subject: impl Display) -> EventBuilder {
    let kind = kind.to_owned();
    let action = action.to_owned();
    let subject = subject.to_string();
    EventBuilder(monitor::Event { kind, action, subject, ..Default::default() })
}

impl EventBuilder {
    pub fn collection(self, collection_id: i64) -> Self {
        EventBuilder(monitor::Event { collection_id, ..self.0 })
    }

    pub fn detail(self, detail: String) -> Self {
        EventBuilder(monitor::Event { detail, ..self.0 })
    }

    /// Appends the event, and deletes the oldest one if there are too many.
    pub fn write(self, ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
        if !ctx.rules.writes_journal() {
            return Ok(());
        }
        let mut head = head(ctx.txn)?;
        head.last = head.last.saturating_add(1);
        let source = ctx.source.to_owned();
        let user = ctx.principal.to_owned();
        JOURNAL.put(
            ctx.txn,
            &head.last,
            &monitor::Event { id: head.last, time_ms: ctx.now_ms, source, user, ..self.0 },
        );
        if head.last.saturating_sub(head.deleted) > test_scaled(MAX_EVENTS) {
            head.deleted += 1;
            JOURNAL.delete(ctx.txn, &head.deleted);
        }
        JOURNAL_HEAD.put(ctx.txn, &(), &head);
        Ok(())
    }
}

/// Formats the first few ids as an event detail. Returns an empty string if there are none.
pub(crate) fn format_ids(label: &str, ids: &[i64]) -> String {
    const MAX_LISTED: usize = 8;
    let listed: Vec<String> = ids.iter().take(MAX_LISTED).map(i64::to_string).collect();
    match ids.len() {
        0 => String::new(),
        1..=MAX_LISTED => format!("{label} {}", listed.join(" ")),
        count => format!("{label} {} and {} more", listed.join(" "), count - MAX_LISTED),
    }
}

/// Returns the id range of the stored events: those above `deleted`, up to `last`.
pub fn head(read: &dyn Read) -> io::Result<store::JournalHead> {
    JOURNAL_HEAD.get_or_default(read, &())
}

/// Returns up to `limit` events after this id.
pub fn page(read: &dyn Read, after: u64, limit: usize) -> io::Result<Vec<monitor::Event>> {
    JOURNAL.rows(read, &(), Some(&after), limit)
}

/// Converts the change notifications in `ctx.events[start..]` into journal events. Segment and channel commands write
/// to the journal directly, because their notifications do not identify the segment or channel.
pub(crate) fn record_changes(ctx: &mut CommandContext<'_, '_>, command: &Command, start: usize) -> io::Result<()> {
    let is_delivery = matches!(command, Command::Broadcast(_)) && ctx.rules.journal_omits_deliveries();
    for i in start..ctx.events.len() {
        let builder = match &ctx.events[i] {
            Event::WorkerChanged { id } => Some(node_event(ctx, *id)?),
            Event::SettingChanged { name, is_set } if ctx.rules.journal_has_settings() => {
                Some(event(SETTING, if *is_set { "set" } else { "unset" }, name))
            }
            Event::CollectionAltered { .. } if is_delivery => None,
            change if ctx.rules.journal_names_databases() => qualified_event(ctx.txn, change)?,
            change => catalog_event(change),
        };
        builder.map_or(Ok(()), |builder| builder.write(ctx))?;
    }
    Ok(())
}

/// Adds the database to a collection's event, because nothing else tells it once the collection is gone.
fn qualified_event(read: &dyn Read, change: &Event) -> io::Result<Option<EventBuilder>> {
    let Some(EventBuilder(mut event)) = catalog_event(change) else { return Ok(None) };
    let name_of = |id: &i64| View::new(read).database_by_id(*id).map(|row| row.unwrap_or_default().name);
    if let Event::CollectionCreated { database_id, .. }
    | Event::CollectionAltered { database_id, .. }
    | Event::CollectionTruncated { database_id, .. }
    | Event::CollectionDropped { database_id, .. }
    | Event::CollectionUndropped { database_id, .. }
    | Event::CollectionRenamed { database_id, .. } = change
    {
        event.database = name_of(database_id)?;
    }
    if let Event::CollectionRenamed { old_database_id, old_name, .. } = change {
        event.detail = format!("from {}.{old_name}", name_of(old_database_id)?);
    }
    Ok(Some(EventBuilder(event)))
}

fn catalog_event(change: &Event) -> Option<EventBuilder> {
    Some(match change {
        Event::DatabaseCreated { name, .. } => event(DATABASE, "created", name),
        Event::DatabaseAltered { name, .. } => event(DATABASE, "altered", name),
        Event::DatabaseDropped { name, .. } => event(DATABASE, "dropped", name),
        Event::CollectionCreated { collection_id: id, name, .. } => event(COLLECTION, "created", name).collection(*id),
        Event::CollectionAltered { collection_id: id, name, .. } => event(COLLECTION, "altered", name).collection(*id),
        Event::CollectionTruncated { collection_id: id, name, .. } => {
            event(COLLECTION, "truncated", name).collection(*id)
        }
        Event::CollectionDropped { collection_id: id, name, .. } => event(COLLECTION, "dropped", name).collection(*id),
        Event::CollectionUndropped { collection_id: id, name, old_name, .. } => {
            event(COLLECTION, "undropped", name).collection(*id).detail(format!("dropped as {old_name}"))
        }
        Event::CollectionRenamed { collection_id: id, name, old_name, .. } => {
            event(COLLECTION, "renamed", name).collection(*id).detail(format!("from {old_name}"))
        }
        Event::PartitionCreated { collection_id: id, name, .. } => event(PARTITION, "created", name).collection(*id),
        Event::PartitionDropped { collection_id: id, name, .. } => event(PARTITION, "dropped", name).collection(*id),
        Event::IndexCreated { collection_id: id, index_id } => event(INDEX, "created", index_id).collection(*id),
        Event::IndexAltered { collection_id: id, index_id } => event(INDEX, "altered", index_id).collection(*id),
        Event::IndexDropped { collection_id: id, index_id } => event(INDEX, "dropped", index_id).collection(*id),
        Event::LoadChanged { collection_id: id } => event(LOAD, "requested", id).collection(*id),
        Event::LoadEnded { collection_id: id } => event(LOAD, "released", id).collection(*id),
        _ => return None,
    })
}

fn node_event(ctx: &CommandContext<'_, '_>, id: i64) -> io::Result<EventBuilder> {
    let roles = worker::by_server_id(ctx.txn, id)?;
    let Some(node) = roles.iter().max_by_key(|role| role.revision) else { return Ok(event(NODE, "left", id)) };
    let action = match node {
        node if node.draining => "draining",
        node if node.frozen => "frozen",
        node if node.registered_ms == ctx.now_ms => "joined",
        _ => "changed",
    };
    Ok(event(NODE, action, id).detail(format!("{} at {}", worker::role_name(node.role()), node.address)))
}

/// Writes a leader election event if the term is new.
pub(crate) fn record_leader(ctx: &mut CommandContext<'_, '_>, leader: u64, term: u64) -> io::Result<()> {
    let head = head(ctx.txn)?;
    if !ctx.rules.writes_journal() || head.term == term {
        return Ok(());
    }
    JOURNAL_HEAD.put(ctx.txn, &(), &store::JournalHead { term, ..head });
    event(LEADER, "elected", leader).detail(format!("term {term}")).write(ctx)
}

/// Skips event ids after a restore from backup, so that subscribers of the old cluster notice that they missed events.
pub fn skip_ids(txn: &mut Txn<'_>, margin: u64) -> io::Result<()> {
    let Some(head) = JOURNAL_HEAD.get(txn, &())? else { return Ok(()) };
    JOURNAL.clear(txn)?;
    let last = head.last.saturating_add(margin);
    JOURNAL_HEAD.put(txn, &(), &store::JournalHead { deleted: last, last, term: 0 });
    Ok(())
}
