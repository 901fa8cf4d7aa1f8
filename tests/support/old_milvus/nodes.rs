//! Makes a running Milvus out of simulated nodes that a Roost has coordinated. While the nodes are cut off, their
//! sessions are taken from that Roost, which can then be exported, and are added to the export with their channels. The
//! nodes notice nothing, and keep all that they have loaded.

use prost::Message;
use roost_state_machine::pb::etcd::api::request_op::Request;
use roost_state_machine::pb::etcd::api::{DeleteRangeRequest, LeaseGrantRequest, RequestOp, TxnRequest};
use roost_state_machine::pb::etcd::kv::KeyValue;
use roost_state_machine::pb::sim::Node;
use roost_state_machine::pb::streaming::{PChannelInfo, PChannelMeta, PChannelMetaState, StreamingNodeInfo};
use tonic::Code;

use super::{EtcdEndpoints, PCHANNELS, SESSION_TTL_S, SESSIONS};
use crate::etcd::{EtcdClient, timed};

const ROLES: [&str; 4] = ["streamingnode", "querynode", "datanode", "proxy"];

#[derive(Default)]
pub struct NodeSessions(Vec<KeyValue>);

impl NodeSessions {
    /// Ends the sessions of all nodes at once, so that no channel moves.
    pub async fn take(etcd: &EtcdEndpoints) -> Self {
        let mut rows = etcd.get_prefix(SESSIONS).await;
        rows.retain(|row| ROLES.iter().any(|role| row.key.starts_with(format!("{SESSIONS}{role}-").as_bytes())));
        let delete = |row: &KeyValue| {
            let request = DeleteRangeRequest { key: row.key.clone(), ..DeleteRangeRequest::default() };
            RequestOp { request: Some(Request::RequestDeleteRange(request)) }
        };
        let txn = &TxnRequest { success: rows.iter().map(delete).collect(), ..TxnRequest::default() };
        etcd.insist(|mut client| async move { timed(client.kv.txn(txn.clone())).await }).await;
        NodeSessions(rows)
    }

    /// Returns the numbers of the nodes that hold a channel which the export does not give them. They must be ended.
    pub async fn install(&self, etcd: &EtcdEndpoints, nodes: &[Node]) -> Vec<u32> {
        for row in &self.0 {
            let grant = |mut client: EtcdClient| async move {
                match timed(client.lease.lease_grant(LeaseGrantRequest { ttl: SESSION_TTL_S, id: row.lease })).await {
                    // A streaming node has two sessions with one lease.
                    Err(status) if status.code() != Code::FailedPrecondition => Err(status),
                    _ => Ok(()),
                }
            };
            etcd.insist(grant).await;
            etcd.put(str::from_utf8(&row.key).unwrap(), &row.value, row.lease).await;
        }
        let mut outdated = Vec::new();
        for node in nodes {
            let session = format!("{SESSIONS}streamingnode-{}", node.server_id);
            let has_session = self.0.iter().any(|row| row.key == session.as_bytes());
            for channel in &node.channels {
                if !(has_session && assign(etcd, channel, node).await) {
                    outdated.push(node.number);
                }
            }
        }
        outdated.dedup();
        outdated
    }
}

/// Returns false if the channel has a newer term.
async fn assign(etcd: &EtcdEndpoints, channel: &PChannelInfo, node: &Node) -> bool {
    let key = format!("{PCHANNELS}{}", channel.name);
    let mut meta = PChannelMeta::decode(etcd.get(&key).await.unwrap_or_default().value.as_slice()).unwrap();
    let is_current = meta.channel.as_ref() == Some(channel);
    if is_current {
        meta.node = Some(StreamingNodeInfo { server_id: node.server_id, address: node.address.clone() });
        meta.set_state(PChannelMetaState::PchannelMetaStateAssigned);
        etcd.put(&key, &meta.encode_to_vec(), 0).await;
    }
    is_current
}
