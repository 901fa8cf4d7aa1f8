//! Shows the field of an added function to proxies once every delegator that they use has its output for all rows.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_cluster::raft_node::StateChange;
use roost_datacoord::BackfillStage;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::param_key::BACKFILLING_FIELDS;
use roost_state_machine::state::engine::tables::COLLECTIONS;
use roost_state_machine::state::{
    AlterCollectionProperties, Command, ConditionalChange, ConditionalCommand, Event, View,
};

use super::serving::ServingTask;

/// Short, because the call that adds a function to an empty collection waits for a few rounds.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A round reads all segments of its collections, so the pause is this multiple of its duration.
const PAUSE_FACTOR: u32 = 20;

pub(super) struct BackfillTask {
    pub serving: Arc<ServingTask>,
}

struct WatchList {
    must_scan: bool,
    /// The collections that may have hidden fields, each with the schema version whose backfill its target has.
    collections: BTreeMap<i64, Option<i32>>,
}

impl WatchList {
    fn handle_change(&mut self, change: StateChange) {
        let StateChange::Events(events) = change else {
            self.must_scan = true;
            return;
        };
        for event in events.iter() {
            if let Event::CollectionCreated { collection_id, .. } | Event::CollectionAltered { collection_id, .. } =
                event
            {
                self.collections.entry(*collection_id).or_default();
            }
        }
    }
}

#[tonic::async_trait]
impl LeaderTask for BackfillTask {
    fn name(&self) -> &'static str {
        "backfills"
    }

    async fn run(&self, leader: &Leader) {
        let mut changes = leader.changes();
        let mut list = WatchList { must_scan: true, collections: BTreeMap::new() };
        loop {
            while !list.must_scan && list.collections.is_empty() {
                list.handle_change(changes.next().await);
            }
            let started = Instant::now();
            if let Err(error) = self.run_round(leader, &mut list).await {
                tracing::debug!(%error, "could not check the backfills; retrying");
            }
            let next_round =
                tokio::time::Instant::now() + (started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
            while let Ok(change) = tokio::time::timeout_at(next_round, changes.next()).await {
                list.handle_change(change);
            }
        }
    }
}

impl BackfillTask {
    async fn run_round(&self, leader: &Leader, list: &mut WatchList) -> io::Result<()> {
        if list.must_scan {
            for id in leader.read(backfilling_collections).await? {
                list.collections.entry(id).or_default();
            }
            list.must_scan = false;
        }
        let ids: Vec<i64> = list.collections.keys().copied().collect();
        let read = move |view: &View<'_>| -> io::Result<Vec<(i64, BackfillStage)>> {
            ids.into_iter().map(|id| BackfillStage::read(view, id).map(|stage| (id, stage))).collect()
        };
        for (id, stage) in leader.read(read).await? {
            match stage {
                BackfillStage::Running => _ = list.collections.insert(id, None),
                BackfillStage::Unserved(row) => {
                    if let Err(error) = self.reveal(leader, &row, list.collections.entry(id).or_default()).await {
                        tracing::debug!(collection = id, %error, "could not end the backfill; retrying");
                    }
                }
                BackfillStage::Done => _ = list.collections.remove(&id),
            }
        }
        Ok(())
    }

    /// Makes the delegators switch to a target with the backfilled segments. Ends the backfill if they have.
    async fn reveal(
        &self,
        leader: &Leader,
        row: &store::Collection,
        in_target: &mut Option<i32>,
    ) -> Result<(), CallError> {
        let id = row.id;
        if *in_target != Some(row.schema_version) {
            let read = self.serving.with_state(move |state| state.first_round_done.then(|| state.await_backfill(id)));
            let Some(result) = read.await? else { return Ok(()) };
            result?;
            *in_target = Some(row.schema_version);
        }
        if !self.serving.with_state(move |state| state.serves_backfill(id)).await?? {
            return Ok(());
        }
        let database = leader.view()?.database_by_id(row.database_id)?.unwrap_or_default().name;
        let change = ConditionalChange::Properties(AlterCollectionProperties {
            database,
            collection: row.name.clone(),
            set: Vec::new(),
            delete: vec![BACKFILLING_FIELDS.to_owned()],
            // Clients' writes stay valid, so the schema needs no new timestamp.
            ts: row.updated_ts,
        });
        leader.propose(Command::Conditional(ConditionalCommand { revision: row.revision(), change })).await.map(drop)
    }
}

fn backfilling_collections(view: &View<'_>) -> io::Result<Vec<i64>> {
    let mut ids = Vec::new();
    COLLECTIONS.for_each(view.as_ref(), &(), |id, row| ids.extend(row.backfilling_names().map(|_| id)))?;
    Ok(ids)
}
