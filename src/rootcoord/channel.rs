//! Lists the collections on a physical channel.

use roost_cluster::call_error::CallError;
use roost_cluster::lookup::all_databases;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::limits;
use roost_state_machine::pb::rootcoord::{
    CollectionInfoOnPChannel, GetPChannelInfoRequest, GetPChannelInfoResponse, PartitionInfoOnPChannel,
};
use roost_state_machine::pb::{common, store};
use roost_state_machine::state::View;

use super::catalog::Catalog;

impl Catalog {
    /// Returns all collections with a vchannel on the pchannel. Dropped collections are included until all their data
    /// is deleted.
    pub async fn channel_info(
        &self,
        request: &CallContext<GetPChannelInfoRequest>,
    ) -> Result<GetPChannelInfoResponse, CallError> {
        let pchannel = request.message.pchannel.clone();
        let read = move |view: &View<'_>| {
            let mut collections = Vec::new();
            for database in all_databases(view)? {
                let mut after: Option<String> = None;
                loop {
                    let page = view.collections(database.id, after.as_deref(), limits::LIST_PAGE_SIZE)?;
                    let Some(last) = page.last() else { break };
                    after = Some(last.name.clone());
                    for row in &page {
                        collections.extend(info_on_pchannel(view, row, &pchannel)?);
                    }
                }
            }
            for (_, id) in view.dropping(None, usize::MAX)? {
                if let Some(row) = view.collection_in_any_state(id)? {
                    collections.extend(info_on_pchannel(view, &row, &pchannel)?);
                }
            }
            Ok(collections)
        };
        let collections = self.metastore.list(&request.call, read).await?;
        Ok(GetPChannelInfoResponse { status: Some(common::Status::default()), collections })
    }
}

/// Describes the collection's vchannel on this pchannel. There is at most one.
fn info_on_pchannel(
    view: &View<'_>,
    row: &store::Collection,
    pchannel: &str,
) -> Result<Option<CollectionInfoOnPChannel>, CallError> {
    let Some(index) = row.pchannels.iter().position(|name| name == pchannel) else { return Ok(None) };
    let vchannel = row.vchannels.get(index).cloned().unwrap_or_default();
    // Omit a collection whose CreateCollection message is not in the WAL yet. Rows written before that message would
    // precede the collection's start position.
    let has_start = row.start_positions.iter().any(|position| position.channel_name == vchannel);
    let is_open = roost_state_machine::state::closing::is_open(view.as_ref(), row)?;
    if is_open && !has_start && view.streaming()?.ever_enabled {
        return Ok(None);
    }
    let partitions = view.partitions_of(row)?;
    Ok(Some(CollectionInfoOnPChannel {
        collection_id: row.id,
        partitions: partitions.into_iter().map(|p| PartitionInfoOnPChannel { partition_id: p.id }).collect(),
        vchannel,
        // A node drops the vchannel of a collection in state Dropping without a flush.
        state: if is_open { store::CollectionState::Created.into() } else { row.state },
    }))
}
