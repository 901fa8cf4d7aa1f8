//! Names of dropped databases and users. A new leader invalidates all names in the proxies' caches, but the tables no
//! longer contain the dropped ones, so every node keeps the latest of them. (A node that started after a drop lacks the
//! name. A proxy may then keep its entries for a dropped database until it registers again.)

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::cluster::replica::{Change, Replica};
use crate::limits::LIST_PAGE;
use crate::process::shutdown::Shutdown;
use crate::state::Event;
use crate::state::access::AccessEvent;

/// Maximum number of names of dropped databases that are kept, and of deleted users.
const DEPARTED_NAMES_MAX: usize = 1024;

/// The latest names of dropped databases and users.
#[derive(Debug, Default)]
pub struct DroppedNames {
    databases: Mutex<Names>,
    users: Mutex<Names>,
}

#[derive(Debug, Default)]
struct Names {
    dropped: VecDeque<String>,
    /// The existing names. After a gap in the events, those that the tables lack were dropped in the gap.
    existing: BTreeSet<String>,
}

impl DroppedNames {
    /// Records names from this call on, until `shutdown` is requested.
    pub fn follow(self: Arc<Self>, replica: Arc<dyn Replica>, shutdown: Shutdown) -> impl Future<Output = ()> + Send {
        let mut changes = replica.changes();
        async move {
            self.compare(replica.as_ref());
            loop {
                let change = tokio::select! {
                    _ = shutdown.requested() => return,
                    change = changes.next() => change,
                };
                match change {
                    Change::Events(events) => events.iter().for_each(|event| self.record(replica.as_ref(), event)),
                    Change::Reset => self.compare(replica.as_ref()),
                }
            }
        }
    }

    /// Replaces the existing names with those of the tables, and records the ones that are gone.
    fn compare(&self, replica: &dyn Replica) {
        match names_in(replica) {
            Ok((databases, users)) => {
                self.databases.lock().replace(databases);
                self.users.lock().replace(users);
            }
            Err(error) => tracing::error!(%error, "cannot read the names of databases and users"),
        }
    }

    fn record(&self, replica: &dyn Replica, event: &Event) {
        match event {
            Event::DatabaseCreated { name, .. } => self.databases.lock().add(name),
            Event::DatabaseDropped { name, .. } => self.databases.lock().remove(name),
            Event::Access(AccessEvent::User { name }) if is_gone(replica, name) => self.users.lock().remove(name),
            Event::Access(AccessEvent::User { name }) => self.users.lock().add(name),
            _ => {}
        }
    }

    pub fn databases(&self) -> Vec<String> {
        self.databases.lock().dropped.iter().cloned().collect()
    }

    pub fn users(&self) -> Vec<String> {
        self.users.lock().dropped.iter().cloned().collect()
    }
}

impl Names {
    fn add(&mut self, name: &str) {
        self.existing.insert(name.to_owned());
    }

    fn remove(&mut self, name: &str) {
        self.existing.remove(name);
        self.dropped.retain(|known| known != name);
        if self.dropped.len() >= DEPARTED_NAMES_MAX {
            self.dropped.pop_front();
        }
        self.dropped.push_back(name.to_owned());
    }

    fn replace(&mut self, existing: BTreeSet<String>) {
        let gone: Vec<String> = self.existing.difference(&existing).cloned().collect();
        gone.iter().for_each(|name| self.remove(name));
        self.existing = existing;
    }
}

/// Returns the names of all databases and of all users.
fn names_in(replica: &dyn Replica) -> io::Result<(BTreeSet<String>, BTreeSet<String>)> {
    let view = replica.view()?;
    let (mut databases, mut users) = (BTreeSet::new(), BTreeSet::new());
    loop {
        let page = view.databases(databases.last().map(String::as_str), LIST_PAGE)?;
        let is_last = page.len() < LIST_PAGE;
        databases.extend(page.into_iter().map(|database| database.name));
        if is_last {
            break;
        }
    }
    loop {
        let page = view.access().users(users.last(), LIST_PAGE)?;
        let is_last = page.len() < LIST_PAGE;
        users.extend(page.into_iter().map(|(name, _)| name));
        if is_last {
            return Ok((databases, users));
        }
    }
}

fn is_gone(replica: &dyn Replica, user: &str) -> bool {
    let found = replica.view().and_then(|view| view.access().user(user));
    matches!(found, Ok(None))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::store;
    use crate::state::tables::{DATABASE_NAMES, DATABASES, USERS};
    use crate::testing::SoloReplica;

    /// Adds or removes one database and one user of this name.
    fn set(replica: &SoloReplica, name: &str, exists: bool) {
        replica.write(|txn| {
            let (name, database_id) = (name.to_owned(), 7);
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

    async fn dropped(names: &DroppedNames, name: &str) {
        while names.databases() != [name] || names.users() != [name] {
            tokio::task::yield_now().await;
        }
    }

    /// Regression: names that were dropped while a node lagged behind the events were lost.
    #[tokio::test]
    async fn names_dropped_in_a_gap_of_the_events_are_known() {
        let lagged = |replica: &SoloReplica| {
            set(replica, "old", false);
            (0..1000).for_each(|_| replica.write(|_| vec![Event::ReplicationChanged]));
        };
        let replaced = |replica: &SoloReplica| {
            replica.write(|txn| {
                DATABASE_NAMES.delete(txn, &"old".to_owned());
                USERS.delete(txn, &"old".to_owned());
                Vec::new()
            });
        };
        for drop_unseen in [lagged as fn(&SoloReplica), replaced] {
            let (replica, names) = (SoloReplica::new(), Arc::<DroppedNames>::default());
            set(&replica, "old", true);
            let (_trigger, shutdown) = crate::process::shutdown::channel();
            let following = tokio::spawn(names.clone().follow(replica.clone(), shutdown));
            while names.users.lock().existing.is_empty() {
                tokio::task::yield_now().await;
            }
            drop_unseen(&replica);
            tokio::time::timeout(std::time::Duration::from_secs(20), dropped(&names, "old")).await.unwrap();
            following.abort();
        }
    }
}
