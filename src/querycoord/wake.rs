//! Holds the searches of an idle collection until it is loaded again.
//!
//! A 2.6 proxy caches the delegators under the name or alias that its client used, however late they arrive. If that
//! name has moved meanwhile, its later searches would read the wrong collection. The request has only the id, so all
//! waiting searches fail when the collection loses any name.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::lookup::require_collection;
use roost_cluster::raft_node::RaftNodeError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::{AlterAliasRequest, RenameCollectionRequest};
use roost_state_machine::pb::store::Residency;
use roost_state_machine::state::View;

use super::QueryCoord;

const SLOW_WAKE: Duration = Duration::from_secs(3);
/// A proxy pauses for up to 10 s before it calls again. Even after "not loaded", it may call for 6 s more.
const RETRY_WINDOW: Duration = Duration::from_secs(20);

/// How long the move of a name waits for idle collections.
const MOVE_DELAY_MAX: Duration = Duration::from_secs(30);

/// The name and the aliases of a collection, each with the id of its database.
type CollectionNames = BTreeSet<(i64, String)>;

fn read_names(view: &View<'_>, collection: i64) -> io::Result<CollectionNames> {
    let Some(row) = view.collection_by_id(collection)? else { return Ok(CollectionNames::new()) };
    let names = view.aliases_of(&row)?.into_iter().chain([row.name]);
    Ok(names.map(|name| (row.database_id, name)).collect())
}

/// After any other error, a proxy would keep calling for minutes.
fn not_loaded(collection: i64, detail: &str) -> CallError {
    Rejection::CollectionNotLoaded { collection: collection.to_string(), detail: detail.to_owned() }.into()
}

fn check_names(view: &View<'_>, collection: i64, names: &CollectionNames) -> Result<(), CallError> {
    if names.is_subset(&read_names(view, collection)?) {
        return Ok(());
    }
    Err(not_loaded(collection, "it lost a name or an alias while searches waited for it; search again"))
}

/// The names that collections had when a wait for them last failed. A retry does not resolve its name anew.
#[derive(Default)]
pub(super) struct ExpectedRetries(Mutex<BTreeMap<i64, (Instant, CollectionNames)>>);

impl ExpectedRetries {
    fn add(&self, collection: i64, mut names: CollectionNames) {
        let mut all = self.0.lock();
        all.retain(|_, (at, _)| at.elapsed() < RETRY_WINDOW);
        names.extend(all.remove(&collection).into_iter().flat_map(|(_, earlier)| earlier));
        all.insert(collection, (Instant::now(), names));
    }

    fn names(&self, collection: i64) -> Option<CollectionNames> {
        let all = self.0.lock();
        all.get(&collection).filter(|(at, _)| at.elapsed() < RETRY_WINDOW).map(|(_, names)| names.clone())
    }
}

impl QueryCoord {
    /// Wakes an idle collection, and waits for it while there is time and hope. Local reads are current afterwards.
    pub(super) async fn wait_until_resident(&self, call: &Call, collection: i64) -> Result<(), CallError> {
        let names = {
            let view = self.metastore.view(call).await?;
            if let Some(names) = self.serving.expected_retries.names(collection) {
                check_names(&view, collection, &names)?;
            }
            if view.serving(collection)?.residency() == Residency::Resident {
                return Ok(());
            }
            read_names(&view, collection)?
        };
        let result = self.hold_search(call, collection, &names).await;
        result.inspect_err(|_| self.serving.expected_retries.add(collection, names))
    }

    async fn hold_search(&self, call: &Call, collection: i64, names: &CollectionNames) -> Result<(), CallError> {
        let is_slow = self.wake(collection).await? > SLOW_WAKE;
        if let Ok(_permit) = self.serving.held_searches.try_acquire() {
            let is_over = || self.is_awake(collection, names).unwrap_or(true);
            self.serving.cache.wait(call.reply_deadline(), is_over).await;
        } else if is_slow {
            // Retries occupy the proxy's workers, which all collections share.
            return Err(not_loaded(collection, "too many searches wait for idle collections"));
        }
        if self.is_awake(collection, names)? {
            Ok(())
        } else {
            Err(Rejection::CollectionRecovering { collection }.into())
        }
    }

    /// Fails if a search that began under these names must not wait any longer.
    fn is_awake(&self, collection: i64, names: &CollectionNames) -> Result<bool, CallError> {
        let view = self.metastore.local_view()?;
        check_names(&view, collection, names)?;
        if !self.serving.is_leader() {
            return Err(RaftNodeError::NotLeader.into());
        }
        if view.serving(collection)?.residency() == Residency::Resident {
            return Ok(true);
        }
        self.serving.cache.shortage(collection).map_or(Ok(false), |detail| Err(not_loaded(collection, &detail)))
    }

    /// Wakes the collection that has the alias, and the one that gets it. Must run on the leader.
    pub async fn wake_for_alias(&self, request: &CallContext<AlterAliasRequest>) -> Result<(), CallError> {
        let AlterAliasRequest { db_name, alias, collection_name, .. } = &request.message;
        self.wake_before_move(&request.call, request.database(db_name), &[alias, collection_name]).await
    }

    /// Must run on the leader.
    pub async fn wake_for_rename(&self, request: &CallContext<RenameCollectionRequest>) -> Result<(), CallError> {
        let RenameCollectionRequest { db_name, old_name, .. } = &request.message;
        self.wake_before_move(&request.call, request.database(db_name), &[old_name]).await
    }

    /// Wakes the collections with these names or aliases before a name moves, so that no search waits across the move.
    /// One that does not answer in time must not prevent the move.
    async fn wake_before_move(&self, call: &Call, database: &str, names: &[&str]) -> Result<(), CallError> {
        let mut sleeping = Vec::new();
        for name in names {
            let view = self.metastore.local_view()?;
            let Ok(row) = require_collection(&view, database, name.trim()) else { continue };
            if view.serving(row.id)?.residency() != Residency::Resident {
                sleeping.push(row.id);
            }
        }
        if sleeping.is_empty() {
            return Ok(());
        }
        let wake_all = async {
            for id in &sleeping {
                self.wake(*id).await?;
            }
            let is_over = |id: &i64| self.is_awake(*id, &CollectionNames::new()).unwrap_or(true);
            Ok(self.serving.cache.wait(call.deadline, || sleeping.iter().all(is_over)).await)
        };
        let timeout = (call.deadline.saturating_duration_since(Instant::now()) / 2).min(MOVE_DELAY_MAX);
        tokio::time::timeout(timeout, wake_all).await.map_or(Ok(()), |result| result.map(drop))
    }

    /// Returns how long the collection has been waking.
    pub(super) async fn wake(&self, collection: i64) -> Result<Duration, CallError> {
        self.serving.cache.record_search(collection);
        self.serving.with_state(move |state| state.wake(collection)).await
    }
}
