//! Tracks the names of recently dropped databases and users. A new leader invalidates all names in the proxy caches,
//! but dropped names are no longer in the state, so every node remembers them. (A node that started after a drop lacks
//! the name. A proxy may then keep its entries for a dropped database until it registers again.)

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use roost_cluster::raft_node::{RaftNode, StateChange};
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::state::Event;
use roost_state_machine::state::access::AccessEvent;

use super::eviction::{REMOVAL_TIMEOUT, is_removal};

/// The limit applies to databases and to users separately.
const DROPPED_NAMES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub struct DroppedNames {
    databases: Mutex<NameHistory>,
    users: Mutex<NameHistory>,
    last_removal: Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
struct NameHistory {
    dropped: VecDeque<String>,
    /// Compared with the state after missed events, to find the names that were dropped in the meantime.
    existing: BTreeSet<String>,
}

impl DroppedNames {
    /// Records names from this call on, until `shutdown` is requested.
    pub fn run(self: Arc<Self>, raft: Arc<dyn RaftNode>, shutdown: Shutdown) -> impl Future<Output = ()> + Send {
        let mut changes = raft.changes();
        // This process has not seen the changes before its start.
        self.note_removal();
        async move {
            self.resync(raft.as_ref());
            loop {
                let change = tokio::select! {
                    _ = shutdown.requested() => return,
                    change = changes.next() => change,
                };
                match change {
                    StateChange::Events(events) => {
                        for event in events.iter() {
                            self.record(raft.as_ref(), event);
                        }
                    }
                    StateChange::Reset => {
                        self.note_removal();
                        self.resync(raft.as_ref());
                    }
                }
            }
        }
    }

    /// Replaces the existing names with those of the tables, and records the ones that are gone.
    fn resync(&self, raft: &dyn RaftNode) {
        match read_names(raft) {
            Ok((databases, users)) => {
                self.databases.lock().replace(databases);
                self.users.lock().replace(users);
            }
            Err(error) => tracing::error!(%error, "cannot read the names of databases and users"),
        }
    }

    fn record(&self, raft: &dyn RaftNode, event: &Event) {
        if is_removal(event) {
            self.note_removal();
        }
        match event {
            Event::DatabaseCreated { name, .. } => self.databases.lock().add(name),
            Event::DatabaseDropped { name, .. } => self.databases.lock().remove(name),
            Event::Access(AccessEvent::User { name }) if is_user_dropped(raft, name) => self.users.lock().remove(name),
            Event::Access(AccessEvent::User { name }) => self.users.lock().add(name),
            _ => {}
        }
    }

    fn note_removal(&self) {
        *self.last_removal.lock() = Some(Instant::now());
    }

    /// Whether a removal may be so recent that the previous leader has neither delivered it nor evicted.
    pub(super) fn has_recent_removal(&self) -> bool {
        self.last_removal.lock().is_some_and(|at| at.elapsed() < 2 * REMOVAL_TIMEOUT)
    }

    pub fn databases(&self) -> Vec<String> {
        self.databases.lock().dropped.iter().cloned().collect()
    }

    pub fn users(&self) -> Vec<String> {
        self.users.lock().dropped.iter().cloned().collect()
    }
}

impl NameHistory {
    fn add(&mut self, name: &str) {
        self.existing.insert(name.to_owned());
    }

    fn remove(&mut self, name: &str) {
        self.existing.remove(name);
        self.dropped.retain(|other| other != name);
        if self.dropped.len() >= DROPPED_NAMES_MAX {
            self.dropped.pop_front();
        }
        self.dropped.push_back(name.to_owned());
    }

    fn replace(&mut self, existing: BTreeSet<String>) {
        let dropped: Vec<String> = self.existing.difference(&existing).cloned().collect();
        for name in &dropped {
            self.remove(name);
        }
        self.existing = existing;
    }
}

/// Returns the names of all databases and of all users.
fn read_names(raft: &dyn RaftNode) -> io::Result<(BTreeSet<String>, BTreeSet<String>)> {
    let view = raft.view()?;
    let databases = view.databases(None, usize::MAX)?.into_iter().map(|database| database.name);
    let users = view.access().users(None, usize::MAX)?.into_iter().map(|(name, _)| name);
    Ok((databases.collect(), users.collect()))
}

fn is_user_dropped(raft: &dyn RaftNode, user: &str) -> bool {
    let row = raft.view().and_then(|view| view.access().user(user));
    matches!(row, Ok(None))
}

#[cfg(test)]
mod tests {
    use roost_cluster::testing::SoloRaftNode;
    use roost_state_machine::pb::store;
    use roost_state_machine::state::engine::tables::{DATABASE_NAMES, DATABASES, USERS};

    use super::*;

    /// Adds or removes one database and one user of this name.
    fn set(raft: &SoloRaftNode, name: &str, exists: bool) {
        raft.write(|txn| {
            let name = name.to_owned();
            let database_id = 7;
            let user = Event::Access(AccessEvent::User { name: name.clone() });
            if exists {
                let row = store::Database { id: database_id, name: name.clone(), ..store::Database::default() };
                DATABASES.put(txn, &database_id, &row);
                DATABASE_NAMES.put(txn, &name, &store::Reference { id: database_id });
                USERS.put(txn, &name, &store::User::default());
                vec![Event::DatabaseCreated { database_id, name }, user]
            } else {
                DATABASES.delete(txn, &database_id);
                DATABASE_NAMES.delete(txn, &name);
                USERS.delete(txn, &name);
                vec![Event::DatabaseDropped { database_id, name }, user]
            }
        });
    }

    async fn wait_dropped(names: &DroppedNames, name: &str) {
        while names.databases() != [name] || names.users() != [name] {
            tokio::task::yield_now().await;
        }
    }

    /// Regression: names that were dropped while a node lagged behind the events were lost.
    #[tokio::test]
    async fn names_dropped_in_a_gap_of_the_events_are_known() {
        let lagged = |raft: &SoloRaftNode| {
            set(raft, "old", false);
            for _ in 0..1000 {
                raft.write(|_| vec![Event::ReplicationChanged]);
            }
        };
        let replaced = |raft: &SoloRaftNode| {
            raft.write(|txn| {
                DATABASE_NAMES.delete(txn, &"old".to_owned());
                USERS.delete(txn, &"old".to_owned());
                Vec::new()
            });
        };
        for drop_unseen in [lagged as fn(&SoloRaftNode), replaced] {
            let raft = SoloRaftNode::new();
            let names = Arc::<DroppedNames>::default();
            set(&raft, "old", true);
            let (_trigger, shutdown) = roost_platform::process::shutdown::channel();
            let task = tokio::spawn(names.clone().run(raft.clone(), shutdown));
            while names.users.lock().existing.is_empty() {
                tokio::task::yield_now().await;
            }
            drop_unseen(&raft);
            tokio::time::timeout(std::time::Duration::from_secs(20), wait_dropped(&names, "old")).await.unwrap();
            task.abort();
        }
    }
}
