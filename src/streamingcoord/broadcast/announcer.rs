//! Backfills CreateCollection messages into the WALs, once per cluster. Collections that predate the first streaming
//! node have no such message, so consumers would have no start position. Nodes that already know the collection ignore
//! the message.

use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::streaming::broadcast::AnnounceCollections;

use crate::limits;

/// Number of collections announced per command.
const BATCH_SIZE: usize = 64;

/// How often the announcer checks whether there is work, and whether it can be done now.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct CollectionAnnouncer;

#[tonic::async_trait]
impl LeaderTask for CollectionAnnouncer {
    fn name(&self) -> &'static str {
        "announcer"
    }

    async fn run(&self, leader: &Leader) {
        loop {
            match self.announce(leader).await {
                Ok(true) => return std::future::pending().await,
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "could not announce collections to the WALs; retrying"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl CollectionAnnouncer {
    /// Returns true when nothing is left to announce, and false while there is no streaming node.
    async fn announce(&self, leader: &Leader) -> Result<bool, CallError> {
        let streaming = leader.view()?.streaming()?;
        if streaming.announced || !streaming.ever_enabled {
            return Ok(streaming.announced);
        }
        let ids = leader.read(find_unannounced).await?;
        if !ids.is_empty() {
            tracing::info!(
                collections = ids.len(),
                "announcing collections that are older than the first streaming node"
            );
        }
        for ids in ids.chunks(BATCH_SIZE) {
            while self.has_backlog(leader)? {
                tokio::time::sleep(limits::BROADCAST_RETRY_MIN).await;
            }
            leader.propose(AnnounceCollections { ids: ids.to_vec(), is_all: false }).await?;
        }
        leader.propose(AnnounceCollections { ids: Vec::new(), is_all: true }).await?;
        Ok(true)
    }

    /// Throttles the announcer, so that user DDL does not queue behind all the announcements.
    fn has_backlog(&self, leader: &Leader) -> std::io::Result<bool> {
        let totals = leader.view()?.broadcasts().totals()?;
        Ok(totals.pending > BATCH_SIZE as u64)
    }
}

/// Returns the collections that lack a start position in some WAL. Skips those that would crash a streaming node.
fn find_unannounced(view: &View<'_>) -> std::io::Result<Vec<i64>> {
    let lacks_start = |row: &store::Collection| row.start_positions.len() < row.vchannels.len();
    let mut ids = Vec::new();
    let mut database = None;
    while let Some(current) = view.databases(database.as_deref(), 1)?.pop() {
        database = Some(current.name);
        let mut after: Option<String> = None;
        loop {
            let page = view.collections(current.id, after.as_deref(), limits::LIST_PAGE_SIZE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.name.clone());
            for row in page.iter().filter(|row| lacks_start(row)) {
                if !row.is_safe_for_wal(view.as_ref(), view.rules()?)? {
                    tracing::warn!(collection = row.name, "a collection with a Text field needs Storage V3");
                } else {
                    ids.push(row.id);
                }
            }
        }
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
    use roost_state_machine::state::testing::{World, create_collection};
    use roost_state_machine::state::{Command, Reply};

    use super::*;

    #[test]
    fn collections_with_a_text_field_are_not_announced() {
        let mut fixture = World::default();
        let [plain, _] = [DataType::VarChar, DataType::Text].map(|data_type| {
            let mut create = create_collection("", data_type.as_str_name());
            let mut schema = CollectionSchema::decode(create.schema.as_slice()).unwrap();
            schema.fields.push(FieldSchema {
                field_id: 150,
                name: "body".into(),
                data_type: data_type.into(),
                ..Default::default()
            });
            create.schema = schema.encode_to_vec();
            match fixture.run(Command::CreateCollection(create)) {
                Reply::CollectionCreated { collection_id, .. } => collection_id,
                other => panic!("{other:?}"),
            }
        });
        assert_eq!(find_unannounced(&fixture.view()).unwrap(), [plain]);
    }
}
