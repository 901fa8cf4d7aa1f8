//! The settings of the whole cluster, as texts. Those with Roost's names are rows. Those with Milvus' names are keys
//! below `<root>/config/` in the etcd key space, where Milvus' processes read them too. The proposer checks their
//! meaning, which apply never uses.

use std::fmt;
use std::io;
use std::ops::ControlFlow;

use prost::Message;
use roost_raft::kv::{Read, Space};
use serde::{Deserialize, Serialize};

use super::context::{CommandContext, Outcome, Refusal};
use super::keyspace::{self, QueryError};
use super::limits::{MAX_NAME_BYTES, MAX_PROPERTY_BYTES, scaled};
use super::tables::{SETTING_BOOK, SETTINGS};
use super::{Event, Reply, worker};
use crate::error::Rejection;
use crate::pb::store;

/// The first apply version at which a cluster has settings.
pub const SINCE: u32 = 10;
/// What stands between Milvus' root path and the name of a setting.
const FOLDER: &str = "/config/";
/// Maximum number of changes in one command, and of events for one revision of the key space.
pub const MAX_CHANGES: usize = 256;
/// Maximum number of rows, far more than Roost has settings.
const MAX_SETTINGS: u64 = 4096;

/// A name with its new value. `None` removes the value.
pub type Change = (String, Option<String>);

/// Changes all of these settings or none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSettings {
    /// The revision at which the proposer has checked the result. Another change since then rejects the command.
    pub revision: u64,
    /// Milvus' root path.
    pub root: String,
    pub own: Vec<Change>,
    pub milvus: Vec<Change>,
}

/// One stored value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub name: String,
    pub text: String,
    pub is_milvus: bool,
    /// Orders values by the time of their writing: the revisions of the key space and of the book.
    pub written: (i64, u64),
}

/// All stored values, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    pub revision: u64,
    pub values: Vec<Value>,
}

pub fn read(read: &dyn Read, root: &str) -> io::Result<Stored> {
    let mut values = Vec::new();
    SETTINGS.for_each(read, &(), |name, row| {
        values.push(Value { name, text: row.value, is_milvus: false, written: (row.key_revision, row.revision) });
    })?;
    read.scan_prefix(Space::KEYS, &key_of(root, ""), &mut |key, row| {
        if let Some(name) = name_in(root, key) {
            let row = store::KeyRow::decode(row).map_err(io::Error::other)?;
            let text = String::from_utf8_lossy(&row.value).into_owned();
            values.push(Value { name: name.to_owned(), text, is_milvus: true, written: (row.mod_revision, 0) });
        }
        Ok(ControlFlow::Continue(()))
    })?;
    values.sort_by_key(|value| value.written);
    Ok(Stored { revision: SETTING_BOOK.get_or_default(read, &())?.revision, values })
}

fn key_of(root: &str, name: &str) -> Vec<u8> {
    format!("{root}{FOLDER}{name}").into_bytes()
}

/// Returns the name of the setting that a key holds.
pub(super) fn name_in<'k>(root: &str, key: &'k [u8]) -> Option<&'k str> {
    let name = key.strip_prefix(root.as_bytes())?.strip_prefix(FOLDER.as_bytes())?;
    std::str::from_utf8(name).ok().filter(|name| is_name(name))
}

fn is_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control)
}

/// Whether a key may hold a setting under some root path. Reads no row, because every put asks.
pub(super) fn may_be_setting(key: &[u8]) -> bool {
    key.windows(FOLDER.len()).any(|part| part == FOLDER.as_bytes())
}

/// Emits the events for changed keys that hold settings.
pub(super) fn follow(read: &dyn Read, events: &mut Vec<Event>, keys: &[Vec<u8>]) -> io::Result<()> {
    let Some(root) = worker::root(read)? else { return Ok(()) };
    for name in keys.iter().filter_map(|key| name_in(&root, key)).take(MAX_CHANGES) {
        let is_set = keyspace::current(read, &key_of(&root, name))?.is_some();
        events.push(Event::SettingChanged { name: name.to_owned(), is_set });
    }
    Ok(())
}

impl ChangeSettings {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        self.check()?;
        let mut book = SETTING_BOOK.get_or_default(ctx.txn, &())?;
        if book.revision != self.revision {
            return Err(Rejection::invalid("the settings were changed at the same time; try again").into());
        }
        book.revision = book.revision.saturating_add(1);
        self.change_keys(ctx)?;
        let key_revision = keyspace::revisions(ctx.txn)?.current;
        for (name, value) in &self.own {
            let existed = SETTINGS.get(ctx.txn, name)?.is_some();
            match value.clone() {
                Some(value) => {
                    SETTINGS.put(ctx.txn, name, &store::Setting { value, revision: book.revision, key_revision });
                    book.count = book.count.saturating_add(u64::from(!existed));
                }
                None if existed => {
                    SETTINGS.delete(ctx.txn, name);
                    book.count = book.count.saturating_sub(1);
                }
                None => continue,
            }
            ctx.events.push(Event::SettingChanged { name: name.clone(), is_set: value.is_some() });
        }
        if book.count > scaled(MAX_SETTINGS) {
            return Err(Rejection::invalid(format!("a cluster has at most {MAX_SETTINGS} settings")).into());
        }
        SETTING_BOOK.put(ctx.txn, &(), &book);
        Ok(Reply::SettingsChanged)
    }

    fn changes(&self) -> impl Iterator<Item = &Change> {
        self.own.iter().chain(&self.milvus)
    }

    fn check(&self) -> Result<(), Rejection> {
        if self.changes().count() > MAX_CHANGES {
            return Err(Rejection::invalid(format!("at most {MAX_CHANGES} settings can be changed at once")));
        }
        if !is_name(&self.root) || !self.changes().all(|(name, _)| is_name(name)) {
            return Err(Rejection::invalid(format!("a name is one line of 1 to {MAX_NAME_BYTES} bytes")));
        }
        match self.changes().find(|(_, value)| value.as_ref().is_some_and(|text| text.len() > MAX_PROPERTY_BYTES)) {
            Some((name, _)) => Err(Rejection::invalid(format!("{name}: more than {MAX_PROPERTY_BYTES} bytes"))),
            None => Ok(()),
        }
    }

    fn change_keys(&self, ctx: &mut CommandContext<'_, '_>) -> Result<(), Refusal> {
        let change = |(name, value): &Change| (key_of(&self.root, name), value.clone().map(String::into_bytes));
        let changes = self.milvus.iter().map(change).collect();
        keyspace::change_all(ctx.txn, ctx.events, ctx.now_ms, changes).map_err(|error| match error {
            QueryError::Refused(error) => Refusal::Rejected(Rejection::invalid(error.to_string())),
            QueryError::Storage(error) => Refusal::Storage(error),
        })
    }
}

/// Leaves out the values, because those of Milvus may be secrets.
impl fmt::Display for ChangeSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("change settings")?;
        self.changes().try_for_each(|(name, value)| {
            write!(f, " {}={}", if value.is_some() { "set" } else { "unset" }, name.escape_debug())
        })
    }
}
