//! Starts a migration from Milvus (an `Import`): checks that the cluster has no user data, and clears its other state.

use std::fmt;
use std::io;
use std::ops::ControlFlow;

use roost_machine::kv::{Read, Space};
use serde::{Deserialize, Serialize};

use super::keys::{ROOST_PREFIX, format_key};
use super::{MigrationDigest, stash, wipe};
use crate::error::Rejection;
use crate::pb::migration::{Former, Import, Phase};
use crate::state::access::{ROOT, is_built_in};
use crate::state::cluster::{journal, worker};
use crate::state::engine::limits::{MAX_DESCRIPTION_BYTES, MAX_NAME_BYTES};
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::{
    COLLECTIONS, DATABASES, MIGRATION, PRIVILEGE_GROUPS, RESOURCE_GROUPS, ROLES, STREAMING, USERS,
};
use crate::state::streaming::quarantine::WOODPECKER_PREFIX;
use crate::state::undrop::DROPPED;
use crate::state::{Apply, ApplyError, CommandContext, DEFAULT_DATABASE_ID, DEFAULT_GROUP, Event, Flags, keyspace};

/// Maximum number of leftover rows that an empty cluster may have from earlier use. One command deletes them all.
const MAX_LEFTOVER_ROWS: usize = 1 << 18;

/// Starts a migration, identified by the digest of all its batches. Does nothing if it is in progress or done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginMigration {
    pub digest: MigrationDigest,
    pub batches: u64,
    /// The old cluster's root path.
    pub root: String,
    pub description: String,
}

impl Apply for BeginMigration {
    const NAME: &'static str = "begin_migration";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let current = super::current(ctx.txn)?;
        if current.is_in_progress() && (current.phase() == Phase::Aborting || !current.has_digest(self.digest)) {
            return Err(conflict(&current).into());
        }
        if current.is_exported() {
            return Err(Rejection::invalid("the cluster was exported: use `roostctl export undo` first").into());
        }
        if current.has_digest(self.digest) {
            return Ok(MigrationAck);
        }
        self.validate(ctx.txn)?;
        let mut import = Import {
            phase: Phase::Receiving.into(),
            digest: self.digest.to_vec(),
            batches: self.batches,
            description: self.description.clone(),
            applied_digest: MigrationDigest::default().to_vec(),
            began_ms: ctx.now_ms,
            revision: keyspace::revisions(ctx.txn)?.current,
            root_path: self.root.clone(),
            former: Some(read_former_state(ctx.txn)?),
            ..Import::default()
        };
        stash::save(ctx.txn)?;
        if !wipe::step(ctx, &mut import, MAX_LEFTOVER_ROWS)? {
            return Err(not_empty(&format!("more than {MAX_LEFTOVER_ROWS} rows from earlier use")).into());
        }
        MIGRATION.put(ctx.txn, &(), &import);
        ctx.events.push(Event::MigrationChanged);
        journal::event(journal::MIGRATION, "began", self.digest).detail(self.description.clone()).write(ctx)?;
        Ok(MigrationAck)
    }
}

impl fmt::Display for BeginMigration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "begin migration {} batches={}", self.digest, self.batches)
    }
}

impl BeginMigration {
    /// Returns the rejection that this command would get, if any, without applying it.
    pub fn precheck(&self, read: &dyn Read) -> io::Result<Option<Rejection>> {
        match self.validate(read) {
            Ok(()) => Ok(None),
            Err(ApplyError::Rejected(rejection)) => Ok(Some(rejection)),
            Err(ApplyError::Storage(error)) => Err(error),
        }
    }

    fn validate(&self, read: &dyn Read) -> Result<(), ApplyError> {
        if !(1..=MAX_NAME_BYTES).contains(&self.root.len()) {
            return Err(Rejection::invalid(format!("a root path has 1 to {MAX_NAME_BYTES} bytes")).into());
        }
        if self.description.len() > MAX_DESCRIPTION_BYTES || self.description.contains(char::is_control) {
            let detail = format!("a description is one line of at most {MAX_DESCRIPTION_BYTES} bytes");
            return Err(Rejection::invalid(detail).into());
        }
        if let Some(root) = worker::root(read)? {
            self.check_root(&root)?;
        }
        check_no_workers(read)?;
        match find_user_data(read)?.or(find_foreign_key(read, &self.root)?) {
            Some(content) => Err(not_empty(&content).into()),
            None => Ok(()),
        }
    }

    /// Checks that both clusters have the same root path, so that Milvus processes will find their keys.
    pub fn check_root(&self, root: &str) -> Result<(), Rejection> {
        if self.root == root {
            return Ok(());
        }
        Err(Rejection::invalid(format!(
            "the old cluster's root path is {:?}, but this cluster's etcd.root_path is {root:?}: \
             set it on all nodes and restart them",
            self.root
        )))
    }
}

fn conflict(current: &Import) -> Rejection {
    if current.phase() == Phase::Aborting {
        return current.not_ready();
    }
    if current.is_live {
        return Rejection::invalid("a live move is open: see `roostctl migrate status`");
    }
    let Import { description, applied, batches, .. } = current;
    Rejection::invalid(format!(
        "another import is open ({description}; {applied} of {batches} batches): go on with the same keys, \
         or empty the cluster with `roostctl import milvus --abort --yes`"
    ))
}

fn not_empty(content: &str) -> Rejection {
    Rejection::invalid(format!("an import needs an empty cluster, but this one has {content}"))
}

/// Fails if any Milvus process is registered.
pub(super) fn check_no_workers(read: &dyn Read) -> Result<(), ApplyError> {
    let workers = worker::all(read)?;
    let Some(first) = workers.first() else { return Ok(()) };
    let count = workers.len();
    let role = worker::role_name(first.role());
    let detail = format!(
        "processes of Milvus are registered at this cluster ({count}, such as {role} {} at {}): \
         stop them, and wait until their sessions have ended",
        first.id, first.address
    );
    Err(Rejection::invalid(detail).into())
}

/// Describes one object that users have created, if there is any.
fn find_user_data(read: &dyn Read) -> io::Result<Option<String>> {
    if let Some((_, row)) = COLLECTIONS.page(read, &(), None, 1)?.pop() {
        return Ok(Some(format!("the collection {}", row.name)));
    }
    if let Some((id, _)) = DROPPED.page(read, &(), None, 1)?.pop() {
        return Ok(Some(format!("the dropped collection {id}, which could return")));
    }
    if let Some((_, row)) = DATABASES.page(read, &(), None, 2)?.iter().find(|(id, _)| *id != DEFAULT_DATABASE_ID) {
        return Ok(Some(format!("the database {}", row.name)));
    }
    if let Some((name, _)) = USERS.page(read, &(), None, 2)?.iter().find(|(name, _)| name != ROOT) {
        return Ok(Some(format!("the user {name}")));
    }
    if let Some((name, _)) = ROLES.page(read, &(), None, 3)?.iter().find(|(name, _)| !is_built_in(name)) {
        return Ok(Some(format!("the role {name}")));
    }
    if let Some((name, _)) = RESOURCE_GROUPS.page(read, &(), None, 2)?.iter().find(|(name, _)| name != DEFAULT_GROUP) {
        return Ok(Some(format!("the resource group {name}")));
    }
    Ok(PRIVILEGE_GROUPS.page(read, &(), None, 1)?.pop().map(|(name, _)| format!("the privilege group {name}")))
}

/// Describes a key of another etcd client, such as a Milvus with its own coordinators. A migration would delete it.
fn find_foreign_key(read: &dyn Read, root: &str) -> io::Result<Option<String>> {
    let prefix = format!("{root}/");
    let catalog = format!("{root}/meta/root-coord/");
    let mut found = None;
    let mut scanned = 0;
    read.scan_prefix(Space::KEYS, &[], &mut |key, _| {
        let has_prefix = |prefix: &str| key.starts_with(prefix.as_bytes());
        if has_prefix(&catalog) || ![prefix.as_str(), WOODPECKER_PREFIX, ROOST_PREFIX].into_iter().any(has_prefix) {
            found = Some(format!("the key {} of another client of its etcd API", format_key(key)));
        }
        scanned += 1;
        Ok(if found.is_some() || scanned > MAX_LEFTOVER_ROWS {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    })?;
    Ok(found)
}

/// Returns the values that must survive the clearing: the cluster's creation time and pchannel assignment revision.
fn read_former_state(read: &dyn Read) -> io::Result<Former> {
    let streaming_revision = STREAMING.get_or_default(read, &())?.revision;
    Ok(Former { founded_ms: super::cluster_created_ms(read)?, streaming_revision })
}
