//! Lists the collections on a physical channel.

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::lookup::all_databases;
use roost_core::limits;
use roost_core::pb::rootcoord::{
    CollectionInfoOnPChannel, GetPChannelInfoRequest, GetPChannelInfoResponse, PartitionInfoOnPChannel,
};
use roost_core::pb::{common, store};
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;

use super::catalog::Catalog;

impl Catalog {
    /// Returns all collections with a virtual channel on the physical one. Dropped collections are included until all
    /// their data is deleted.
    pub async fn channel_info(
        &self,
        asked: &CallContext<GetPChannelInfoRequest>,
    ) -> Result<GetPChannelInfoResponse, CallError> {
        let pchannel = asked.message.pchannel.clone();
        let read = move |view: &View<'_>| {
            let mut collections = Vec::new();
            for database in all_databases(view)? {
                let mut after: Option<String> = None;
                loop {
                    let page = view.collections(database.id, after.as_deref(), limits::LIST_PAGE)?;
                    let Some(last) = page.last() else { break };
                    after = Some(last.name.clone());
                    for row in &page {
                        collections.extend(on_channel(view, row, &pchannel)?);
                    }
                }
            }
            let mut after = None;
            loop {
                let page = view.dropping(after, limits::LIST_PAGE)?;
                let Some(last) = page.last() else { return Ok(collections) };
                after = Some(*last);
                for (_, id) in page {
                    if let Some(row) = view.collection_in_any_state(id)? {
                        collections.extend(on_channel(view, &row, &pchannel)?);
                    }
                }
            }
        };
        let collections = self.metastore.list(&asked.call, read).await?;
        Ok(GetPChannelInfoResponse { status: Some(common::Status::default()), collections })
    }
}

/// Returns the collection's virtual channel on the physical one. There is at most one.
fn on_channel(
    view: &View<'_>,
    row: &store::Collection,
    pchannel: &str,
) -> Result<Option<CollectionInfoOnPChannel>, CallError> {
    let Some(place) = row.pchannels.iter().position(|own| own == pchannel) else { return Ok(None) };
    let vchannel = row.vchannels.get(place).cloned().unwrap_or_default();
    // The log does not contain the creation yet. Rows that arrive before it would precede the beginning of the
    // collection.
    let has_begun = row.start_positions.iter().any(|known| known.channel_name == vchannel);
    if row.state == i32::from(store::CollectionState::Created) && !has_begun && view.streaming()?.ever_enabled {
        return Ok(None);
    }
    let partitions = view.partitions_of(row)?;
    Ok(Some(CollectionInfoOnPChannel {
        collection_id: row.id,
        partitions: partitions.into_iter().map(|one| PartitionInfoOnPChannel { partition_id: one.id }).collect(),
        vchannel,
        state: row.state,
    }))
}
