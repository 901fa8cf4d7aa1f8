//! FlushAll: appends a flush message to every pchannel, so that all earlier writes are persisted to the object store.

use std::collections::BTreeMap;
use std::io;

use prost::Message as _;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_raft::injected_bug;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits::LIST_PAGE_SIZE;
use roost_state_machine::pb::common::{self, ImmutableMessage};
use roost_state_machine::pb::data::{FlushAllRequest, FlushAllResponse};
use roost_state_machine::pb::messages::{FlushAllMessageHeader, MessageType};
use roost_state_machine::pb::milvus::{ClusterInfo, GetFlushAllStateRequest, GetFlushAllStateResponse};
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::{AckedCheckpoint, ProduceMessageResponseResult};
use roost_state_machine::state::View;
use roost_state_machine::state::streaming::broadcast::{ResourceKey, SubmitBroadcast, message};
use roost_streamingcoord::broadcast::time_tick::format_base36;

use crate::DataCoord;

/// The flush messages that were appended to the WALs.
pub(super) struct FlushAllResult {
    /// The messages by pchannel.
    pub(super) messages: BTreeMap<String, ImmutableMessage>,
    cluster_id: u32,
    control_channel: String,
    /// The greatest timestamp of the messages.
    pub(super) max_ts: u64,
}

impl FlushAllResult {
    pub(super) fn cluster_info(&self) -> ClusterInfo {
        ClusterInfo {
            cluster_id: self.cluster_id.to_string(),
            cchannel: self.control_channel.clone(),
            pchannels: self.messages.keys().cloned().collect(),
        }
    }
}

impl DataCoord {
    pub(crate) async fn flush_all_wals(
        &self,
        request: &CallContext<FlushAllRequest>,
    ) -> Result<FlushAllResponse, CallError> {
        let result = self.broadcast_flush_all(request).await?;
        Ok(FlushAllResponse {
            status: Some(common::Status::default()),
            cluster_info: Some(result.cluster_info()),
            flush_all_msgs: result.messages,
            ..FlushAllResponse::default()
        })
    }

    /// Must run on the leader. Unlike Milvus, takes no lock: each node flushes what precedes the message in its own
    /// WAL, and with a lock one unresponsive WAL would block changes to all collections.
    pub(super) async fn broadcast_flush_all<T>(&self, request: &CallContext<T>) -> Result<FlushAllResult, CallError> {
        let (pchannels, control) = {
            let view = self.metastore.view(&request.call).await?;
            let names: Vec<String> = view.pchannels()?.into_iter().map(|row| row.name).collect();
            (names, view.streaming()?.control_channel)
        };
        if pchannels.is_empty() {
            let detail = "no streaming node has ever joined, so there is no WAL to flush".to_owned();
            return Err(Rejection::Unavailable { detail }.into());
        }
        let control_channel = message::control_channel(&control);
        // The pchannel that hosts the control channel is addressed by the control channel's name.
        let vchannel = |name: &String| if *name == control { control_channel.clone() } else { name.clone() };
        let properties = message::properties(MessageType::FlushAll, &FlushAllMessageHeader {});
        let submit = SubmitBroadcast {
            message_type: MessageType::FlushAll.into(),
            payload: Vec::new(),
            properties: properties.clone(),
            vchannels: pchannels.iter().map(vchannel).collect(),
            keys: if injected_bug::is_active("describe-behind-alter") {
                vec![ResourceKey::cluster(false)]
            } else {
                Vec::new()
            },
            ack_sync_up: false,
        };
        let results = self.wal.broadcast(&request.call, submit).await?;
        let max_ts = results.values().map(|result| result.timetick).max().unwrap_or(0);
        let message = |(vchannel, result): (String, ProduceMessageResponseResult)| {
            (message::to_pchannel(&vchannel).to_owned(), to_immutable_message(&properties, vchannel, result))
        };
        let cluster_id = self.config.get().milvus.cluster_id;
        Ok(FlushAllResult { messages: results.into_iter().map(message).collect(), cluster_id, control_channel, max_ts })
    }

    /// Callers poll this until every vchannel's checkpoint has reached the flush timestamp of its pchannel.
    pub(crate) async fn get_flush_all_state(
        &self,
        request: &CallContext<GetFlushAllStateRequest>,
    ) -> Result<GetFlushAllStateResponse, CallError> {
        let params = &request.message;
        let all_ts = params.flush_all_ts;
        let by_pchannel = params.flush_all_tss.clone();
        let read = move |view: &View<'_>| {
            let recorded = if by_pchannel.is_empty() { find_flush_timestamps(view, all_ts)? } else { BTreeMap::new() };
            for (vchannel, checkpoint_ts) in checkpoint_timestamps(view)? {
                if by_pchannel.is_empty() && all_ts == 0 {
                    return Err(Rejection::missing("FlushAllTss or FlushAllTs is required").into());
                }
                let pchannel = message::to_pchannel(&vchannel);
                let flush_ts = if by_pchannel.is_empty() {
                    recorded.get(pchannel).or(Some(&all_ts))
                } else {
                    by_pchannel.get(pchannel)
                };
                let Some(&flush_ts) = flush_ts.filter(|ts| **ts != 0) else {
                    let detail = format!("FlushAllTs not found for pchannel {pchannel}");
                    return Err(Rejection::invalid(detail).into());
                };
                if checkpoint_ts < flush_ts {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        let flushed = self.metastore.list(&request.call, read).await?;
        let status = Some(common::Status::default());
        Ok(GetFlushAllStateResponse { status, flushed, ..GetFlushAllStateResponse::default() })
    }
}

/// Returns every vchannel with the timestamp up to which its rows are persisted. Without a checkpoint, that is the
/// collection's creation timestamp.
fn checkpoint_timestamps(view: &View<'_>) -> io::Result<Vec<(String, u64)>> {
    let mut checkpoints = Vec::new();
    for database in view.databases(None, usize::MAX)? {
        for id in view.collection_ids(database.id, None, usize::MAX)? {
            // Nodes no longer flush the vchannels of a collection that is being dropped.
            let Some(row) = view.collection_by_id(id)? else { continue };
            for vchannel in row.vchannels {
                let checkpoint_ts =
                    view.segments().checkpoint(&vchannel)?.map_or(row.created_ts, |position| position.timestamp);
                checkpoints.push((vchannel, checkpoint_ts));
            }
        }
    }
    Ok(checkpoints)
}

/// Looks up a flush's timestamps by pchannel (empty if unknown), because pymilvus sends only their maximum. Waiting for
/// the maximum is slow: a node checkpoints at the flush in its own WAL, and then not again for a minute.
fn find_flush_timestamps(view: &View<'_>, max_ts: u64) -> io::Result<BTreeMap<String, u64>> {
    let mut after = None;
    loop {
        let page = view.broadcasts().tasks(after, LIST_PAGE_SIZE)?;
        let Some(last) = page.last() else { return Ok(BTreeMap::new()) };
        after = Some(last.id);
        if let Some(by_pchannel) = page.iter().find_map(|task| match_flush(task, max_ts)) {
            return Ok(by_pchannel);
        }
    }
}

/// Returns a broadcast's timestamps by pchannel, if it is the FlushAll whose maximum timestamp is `max_ts`.
fn match_flush(task: &store::BroadcastTask, max_ts: u64) -> Option<BTreeMap<String, u64>> {
    if task.message_type != i32::from(MessageType::FlushAll) {
        return None;
    }
    let entry = |channel: &store::BroadcastChannel| {
        let ts = AckedCheckpoint::decode(channel.checkpoint.as_slice()).ok()?.time_tick;
        (ts > 0).then(|| (message::to_pchannel(&channel.vchannel).to_owned(), ts))
    };
    let by_pchannel: BTreeMap<String, u64> = task.channels.iter().filter_map(entry).collect();
    (by_pchannel.values().max() == Some(&max_ts)).then_some(by_pchannel)
}

/// Reconstructs the message as it is stored in the WAL.
fn to_immutable_message(
    properties: &[(String, String)],
    vchannel: String,
    result: ProduceMessageResponseResult,
) -> ImmutableMessage {
    let confirmed = result.last_confirmed_id.map(|id| id.id).unwrap_or_default();
    let added = [
        (message::VCHANNEL.to_owned(), vchannel),
        (message::TIME_TICK.to_owned(), format_base36(result.timetick)),
        (message::LAST_CONFIRMED.to_owned(), confirmed),
    ];
    let properties = properties.iter().cloned().chain(added).collect();
    ImmutableMessage { id: result.id, payload: Vec::new(), properties }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_is_found_by_its_greatest_timestamp() {
        let channel = |vchannel: String, time_tick: u64| store::BroadcastChannel {
            vchannel,
            acked: true,
            checkpoint: AckedCheckpoint { time_tick, ..AckedCheckpoint::default() }.encode_to_vec(),
        };
        let mut task = store::BroadcastTask {
            message_type: MessageType::FlushAll.into(),
            channels: vec![channel(message::control_channel("dml_0"), 9), channel("dml_1".to_owned(), 5)],
            ..store::BroadcastTask::default()
        };
        assert_eq!(match_flush(&task, 9), Some(BTreeMap::from([("dml_0".to_owned(), 9), ("dml_1".to_owned(), 5)])));
        assert_eq!(match_flush(&task, 5), None);
        task.message_type = MessageType::Import.into();
        assert_eq!(match_flush(&task, 9), None);
    }
}
