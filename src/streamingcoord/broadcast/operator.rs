//! The operator API for listing, describing and abandoning broadcasts (`proto/roost/streaming.proto`).

use futures::TryFutureExt;
use prost::Message as _;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::messages::{MessageType, ResourceDomain};
use roost_state_machine::pb::roost_streaming::{
    AbandonBroadcastRequest, AbandonBroadcastResponse, Broadcast, BroadcastChannel, DescribeBroadcastRequest,
    DescribeBroadcastResponse, ListBroadcastsRequest, ListBroadcastsResponse,
};
use roost_state_machine::pb::store::{self, BroadcastState};
use roost_state_machine::pb::streaming::AckedCheckpoint;
use roost_state_machine::state::View;
use roost_state_machine::state::streaming::broadcast::AbandonBroadcast;
use roost_state_machine::state::streaming::broadcast::message::to_pchannel;

use super::progress::{BroadcastProgress, Failures};

/// Maximum number of broadcasts per ListBroadcasts response.
const PAGE_SIZE: usize = 1000;

/// Returns a page of the broadcasts in one state, by id.
pub async fn list(
    metastore: &Metastore,
    call: &Call,
    request: ListBroadcastsRequest,
) -> Result<ListBroadcastsResponse, CallError> {
    let state = match request.state.as_str() {
        "" | "pending" => BroadcastState::Pending,
        "tombstone" => BroadcastState::Tombstone,
        other => return Err(Rejection::invalid(format!("unknown broadcast state {}", escape(other))).into()),
    };
    let read = move |view: &View<'_>| {
        let view = view.broadcasts();
        let after = Some(request.after).filter(|after| *after != 0);
        let mut broadcasts = Vec::new();
        for id in view.ids(state, after, PAGE_SIZE)? {
            if let Some(row) = view.task(id)? {
                broadcasts.push(to_summary(view.blocked_by(&row)?, &row));
            }
        }
        let totals = view.totals()?;
        Ok(ListBroadcastsResponse { broadcasts, pending: totals.pending, tombstones: totals.tombstones })
    };
    metastore.list(call, read).await
}

/// Describes one broadcast. Must run on the leader, which has the last error in memory.
pub async fn describe(
    metastore: &Metastore,
    progress: &BroadcastProgress,
    call: &Call,
    request: DescribeBroadcastRequest,
) -> Result<DescribeBroadcastResponse, CallError> {
    let id = request.id;
    let view = metastore.view(call).await?;
    let view = view.broadcasts();
    let Some(row) = view.task(id)? else {
        return Err(Rejection::invalid(format!("broadcast {id} does not exist or was deleted")).into());
    };
    let channel = |channel: &store::BroadcastChannel| {
        let checkpoint = AckedCheckpoint::decode(channel.checkpoint.as_slice()).unwrap_or_default();
        BroadcastChannel {
            vchannel: channel.vchannel.clone(),
            pchannel: to_pchannel(&channel.vchannel).to_owned(),
            acked: channel.acked,
            message_id: checkpoint.message_id.map(|id| id.id).unwrap_or_default(),
            time_tick: checkpoint.time_tick,
        }
    };
    let Failures { attempts, last_error: error } = progress.failures(id);
    Ok(DescribeBroadcastResponse {
        channels: row.channels.iter().map(channel).collect(),
        resource_keys: row.keys.iter().map(format_key).collect(),
        broadcast: Some(to_summary(view.blocked_by(&row)?, &row)),
        attempts,
        error: error.unwrap_or_default(),
    })
}

/// Abandons a broadcast that has not begun. Must run on the leader, where its caller waits.
pub async fn abandon(
    metastore: &Metastore,
    progress: &BroadcastProgress,
    call: &Call,
    request: AbandonBroadcastRequest,
) -> Result<AbandonBroadcastResponse, CallError> {
    let id = request.id;
    let proposal = metastore.propose(call, AbandonBroadcast { id }).map_ok(|reply| reply.changed);
    let changed = progress.abandon(id, "an operator requested it", proposal).await?;
    Ok(AbandonBroadcastResponse { changed })
}

/// `waits_for` is the earlier broadcast that blocks this one.
fn to_summary(waits_for: Option<i64>, row: &store::BroadcastTask) -> Broadcast {
    let pending = row.is_pending();
    Broadcast {
        id: row.id,
        r#type: MessageType::try_from(row.message_type)
            .map_or_else(|_| row.message_type.to_string(), |kind| kind.as_str_name().to_owned()),
        state: if pending { "pending" } else { "tombstone" }.to_owned(),
        begun: row.begun,
        // True if a catalog change caused the broadcast, rather than a caller.
        own: row.own,
        channels: u32::try_from(row.channels.len()).unwrap_or(u32::MAX),
        acked: u32::try_from(row.channels.len() - row.unacked()).unwrap_or(u32::MAX),
        // A finished broadcast holds no locks, so nothing can block it.
        waits_for: waits_for.filter(|_| pending).unwrap_or(0),
        bytes: row.bytes,
        created_ms: row.created_ms,
        finished_ms: row.tombstone_ms,
        ack_sync_up: row.ack_sync_up,
    }
}

/// Formats a key as Milvus does: `CollectionName:default:c@X`.
fn format_key(key: &store::ResourceKey) -> String {
    let domain = i32::try_from(key.domain).ok().and_then(|number| ResourceDomain::try_from(number).ok());
    let domain = domain.map_or_else(|| key.domain.to_string(), |domain| domain.as_str_name().to_owned());
    let domain = domain.strip_prefix("ResourceDomain").unwrap_or(&domain);
    format!("{domain}:{}@{}", key.key, if key.shared { "R" } else { "X" })
}

fn escape(text: &str) -> String {
    roost_state_machine::state::catalog::name::truncate(text).escape_debug().to_string()
}
