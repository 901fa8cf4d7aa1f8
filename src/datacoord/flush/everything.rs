//! Flushes all logs: one message goes to each pchannel, and everything that was written before it is saved to files.

use std::collections::BTreeMap;
use std::io;

use prost::Message as _;
use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::limits::LIST_PAGE;
use roost_core::pb::common::{self, ImmutableMessage};
use roost_core::pb::data::{FlushAllRequest, FlushAllResponse};
use roost_core::pb::messages::{FlushAllMessageHeader, MessageType};
use roost_core::pb::milvus::{ClusterInfo, GetFlushAllStateRequest, GetFlushAllStateResponse};
use roost_core::pb::store;
use roost_core::pb::streaming::{AckedCheckpoint, ProduceMessageResponseResult};
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;
use roost_core::state::broadcast::{ResourceKey, Submit, message};
use roost_raft::mutation;
use roost_streamingcoord::broadcast::time_tick::in_base_36;

use crate::DataCoord;

/// The flush messages of all logs.
pub(super) struct Written {
    /// The messages by pchannel.
    pub(super) messages: BTreeMap<String, ImmutableMessage>,
    cluster_id: u32,
    control_channel: String,
    /// The greatest timestamp of the messages.
    pub(super) ts: u64,
}

impl Written {
    pub(super) fn cluster(&self) -> ClusterInfo {
        ClusterInfo {
            cluster_id: self.cluster_id.to_string(),
            cchannel: self.control_channel.clone(),
            pchannels: self.messages.keys().cloned().collect(),
        }
    }
}

impl DataCoord {
    pub(crate) async fn flush_logs(&self, asked: &CallContext<FlushAllRequest>) -> Result<FlushAllResponse, CallError> {
        let written = self.write_flush_all(asked).await?;
        Ok(FlushAllResponse {
            status: Some(common::Status::default()),
            cluster_info: Some(written.cluster()),
            flush_all_msgs: written.messages,
            ..FlushAllResponse::default()
        })
    }

    /// Broadcasts the flush. Must run on the leader. Unlike in Milvus it locks nothing: a node flushes what precedes it
    /// in its own WAL, and one WAL that does not answer would hold up the changes of all collections.
    pub(super) async fn write_flush_all<T>(&self, asked: &CallContext<T>) -> Result<Written, CallError> {
        let (pchannels, control) = {
            let view = self.metastore.view(&asked.call).await?;
            let names: Vec<String> = view.pchannels()?.into_iter().map(|row| row.name).collect();
            (names, view.streaming()?.control_channel)
        };
        if pchannels.is_empty() {
            let detail = "no streaming node was ever there, so there are no logs to flush".to_owned();
            return Err(Rejection::Unavailable { detail }.into());
        }
        let control_channel = message::control_channel(&control);
        // The control channel represents its pchannel.
        let vchannel = |name: &String| if *name == control { control_channel.clone() } else { name.clone() };
        let properties = message::properties(MessageType::FlushAll, &FlushAllMessageHeader {});
        let submit = Submit {
            message_type: MessageType::FlushAll.into(),
            payload: Vec::new(),
            properties: properties.clone(),
            vchannels: pchannels.iter().map(vchannel).collect(),
            keys: if mutation::active("describe-behind-alter") {
                vec![ResourceKey::cluster(false)]
            } else {
                Vec::new()
            },
            ack_sync_up: false,
        };
        let results = self.logs.broadcast(&asked.call, submit).await?;
        let ts = results.values().map(|result| result.timetick).max().unwrap_or(0);
        let message = |(vchannel, result): (String, ProduceMessageResponseResult)| {
            (message::pchannel_of(&vchannel).to_owned(), written(&properties, vchannel, result))
        };
        let cluster_id = self.config.get().milvus.cluster_id;
        Ok(Written { messages: results.into_iter().map(message).collect(), cluster_id, control_channel, ts })
    }

    /// Callers repeat this call until all vchannels are saved up to the flush of their logs.
    pub(crate) async fn get_flush_all_state(
        &self,
        asked: &CallContext<GetFlushAllStateRequest>,
    ) -> Result<GetFlushAllStateResponse, CallError> {
        let request = &asked.message;
        let (all_ts, by_pchannel) = (request.flush_all_ts, request.flush_all_tss.clone());
        let read = move |view: &View<'_>| {
            let own = if by_pchannel.is_empty() { flush_until(view, all_ts)? } else { BTreeMap::new() };
            for (vchannel, saved_ts) in saved_until(view)? {
                if by_pchannel.is_empty() && all_ts == 0 {
                    return Err(Rejection::missing("FlushAllTss or FlushAllTs is required").into());
                }
                let pchannel = message::pchannel_of(&vchannel);
                let wanted = if by_pchannel.is_empty() {
                    own.get(pchannel).or(Some(&all_ts))
                } else {
                    by_pchannel.get(pchannel)
                };
                let Some(&wanted) = wanted.filter(|ts| **ts != 0) else {
                    let detail = format!("FlushAllTs not found for pchannel {pchannel}");
                    return Err(Rejection::invalid(detail).into());
                };
                if saved_ts < wanted {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        let flushed = self.metastore.list(&asked.call, read).await?;
        let status = Some(common::Status::default());
        Ok(GetFlushAllStateResponse { status, flushed, ..GetFlushAllStateResponse::default() })
    }
}

/// Returns the vchannels of all collections, each with the time before which all its rows are in files. One without a
/// checkpoint may have rows from its creation on.
fn saved_until(view: &View<'_>) -> io::Result<Vec<(String, u64)>> {
    let mut found = Vec::new();
    for database in view.databases(None, usize::MAX)? {
        for id in view.collection_ids(database.id, None, usize::MAX)? {
            // Nodes no longer save the vchannels of a collection that is being dropped.
            let Some(row) = view.collection_by_id(id)? else { continue };
            for vchannel in row.vchannels {
                let saved_ts =
                    view.segments().checkpoint(&vchannel)?.map_or(row.created_ts, |position| position.timestamp);
                found.push((vchannel, saved_ts));
            }
        }
    }
    Ok(found)
}

/// Returns the timestamps of a flush by pchannel, or none if it is unknown. pymilvus sends only the greatest of them. A
/// node reports a checkpoint when it passes the flush of its own log, and the next one only a minute later.
fn flush_until(view: &View<'_>, greatest: u64) -> io::Result<BTreeMap<String, u64>> {
    let mut after = None;
    loop {
        let page = view.broadcasts().tasks(after, LIST_PAGE)?;
        let Some(last) = page.last() else { return Ok(BTreeMap::new()) };
        after = Some(last.id);
        if let Some(found) = page.iter().find_map(|task| timestamps(task, greatest)) {
            return Ok(found);
        }
    }
}

/// Returns the timestamps of a broadcast by pchannel, if it is the flush with this greatest one.
fn timestamps(task: &store::BroadcastTask, greatest: u64) -> Option<BTreeMap<String, u64>> {
    if task.message_type != i32::from(MessageType::FlushAll) {
        return None;
    }
    let one = |channel: &store::BroadcastChannel| {
        let ts = AckedCheckpoint::decode(channel.checkpoint.as_slice()).ok()?.time_tick;
        (ts > 0).then(|| (message::pchannel_of(&channel.vchannel).to_owned(), ts))
    };
    let all: BTreeMap<String, u64> = task.channels.iter().filter_map(one).collect();
    (all.values().max() == Some(&greatest)).then_some(all)
}

/// Returns the message as it is now in the log.
fn written(
    properties: &[(String, String)],
    vchannel: String,
    result: ProduceMessageResponseResult,
) -> ImmutableMessage {
    let confirmed = result.last_confirmed_id.map(|id| id.id).unwrap_or_default();
    let added = [
        (message::VCHANNEL.to_owned(), vchannel),
        (message::TIME_TICK.to_owned(), in_base_36(result.timetick)),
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
        assert_eq!(timestamps(&task, 9), Some(BTreeMap::from([("dml_0".to_owned(), 9), ("dml_1".to_owned(), 5)])));
        assert_eq!(timestamps(&task, 5), None);
        task.message_type = MessageType::Import.into();
        assert_eq!(timestamps(&task, 9), None);
    }
}
