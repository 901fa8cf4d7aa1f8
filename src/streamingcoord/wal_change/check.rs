//! Checks that every streaming node can use a kind of WAL. Roost has no client of Kafka or Pulsar, and cannot see all
//! of a node's settings. So each node opens a *probe*, a channel without shards, in the target: it writes a time tick
//! there and reads it back, with the addresses, logins and certificates that the real channels will use.

use std::time::{Duration, Instant};

use prost::Message as _;
use roost_state_machine::pb::common::WalName;
use roost_state_machine::pb::etcd::api::{DeleteRangeRequest, PutRequest};
use roost_state_machine::pb::internal::ShowConfigurationsRequest;
use roost_state_machine::pb::query::query_node_client::QueryNodeClient;
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::PChannelInfo;
use roost_state_machine::state::keyspace::{DeleteKeys, KeyspaceError, PutKey};
use roost_state_machine::state::streaming::pchannel::recovery_key;
use roost_state_machine::state::streaming::wal_change::{self, AdvanceWalChange, WalChangeStep, kind_name};
use tokio::time::{sleep, timeout};

use super::settings::{NodeSettings, find_fault};
use super::{ChangeContext, Error, messages};
use crate::broadcast::append_to_probe;
use crate::limits;

/// Follows the control channel's pchannel in the probe's name.
const PROBE_SUFFIX: &str = "-probe";
/// A broker may have to create the topic first.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_WINDOW: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl ChangeContext<'_> {
    pub(super) async fn run_check(&self, check: &store::WalCheck) -> Result<(), Error> {
        let kind = WalName::try_from(check.target).unwrap_or_default();
        let probe = format!("{}{PROBE_SUFFIX}", self.leader.view()?.streaming()?.control_channel);
        let error = match self.check_nodes(kind, &probe).await {
            Ok(()) => String::new(),
            Err(Error::Obstacle(reason)) => reason,
            Err(error) => return Err(error),
        };
        let delete = DeleteRangeRequest { key: self.recovery_key(&probe), ..DeleteRangeRequest::default() };
        let deleted = self.leader.propose(DeleteKeys { request: delete.encode_to_vec() }).await?;
        deleted.map_err(|error| Error::Call(KeyspaceError::into_internal(error).into()))?;
        tracing::info!(kind = kind_name(check.target), error, "the check of a WAL has ended");
        let step = WalChangeStep::EndCheck { number: check.number, error };
        self.leader.propose(AdvanceWalChange { step }).await?;
        Ok(())
    }

    async fn check_nodes(&self, kind: WalName, probe: &str) -> Result<(), Error> {
        let nodes = self.streaming_nodes()?;
        if nodes.is_empty() {
            return Err(Error::Obstacle("no streaming node runs".to_owned()));
        }
        let mut settings = Vec::new();
        for reader in nodes.iter().filter_map(|(_, reader)| reader.as_ref()) {
            settings.push(self.fetch_settings(reader, kind).await?);
        }
        if let Some(fault) = find_fault(kind, &settings) {
            return Err(Error::Obstacle(fault));
        }
        for (index, (worker, _)) in nodes.into_iter().enumerate() {
            let node = store::StreamingNode { server_id: worker.id, address: worker.address };
            self.probe_with_retries(&node, probe, kind, index == 0).await?;
        }
        Ok(())
    }

    async fn fetch_settings(&self, reader: &store::Worker, kind: WalName) -> Result<NodeSettings, Error> {
        let node = reader.id;
        let silent =
            |reason: &str| Error::Obstacle(format!("streaming node {node} does not tell its settings: {reason}"));
        let channel = self.changer.nodes.dial(reader).map_err(|error| silent(&error.to_string()))?;
        let request = ShowConfigurationsRequest { base: None, pattern: kind_name(kind.into()) };
        let response =
            timeout(limits::NODE_STATUS_TIMEOUT, QueryNodeClient::new(channel).show_configurations(request)).await;
        let response = response.map_err(|_| silent("no answer in time"))?.map_err(|status| silent(status.message()))?;
        Ok(NodeSettings::new(node, response.into_inner().configuations))
    }

    /// Kafka refuses the first message of a topic that it is still creating.
    async fn probe_with_retries(
        &self,
        node: &store::StreamingNode,
        name: &str,
        kind: WalName,
        is_first: bool,
    ) -> Result<(), Error> {
        let retries_end_at = Instant::now() + RETRY_WINDOW;
        loop {
            match self.probe(node, name, kind, is_first).await {
                Err(Error::Obstacle(_)) if Instant::now() < retries_end_at => sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    /// The first node also tries a large message. Kafka would refuse one for ever, which blocks its channel.
    async fn probe(&self, node: &store::StreamingNode, name: &str, kind: WalName, is_first: bool) -> Result<(), Error> {
        let ts = self.timestamp().await?;
        let value = wal_change::checkpoint_at_start(&[], kind, ts);
        let put = PutRequest { key: self.recovery_key(name), value, ..PutRequest::default() };
        let written = self.leader.propose(PutKey { request: put.encode_to_vec() }).await?;
        written.map_err(|error| Error::Call(KeyspaceError::into_internal(error).into()))?;
        // The terms of the probe are stored nowhere, and must rise from check to check.
        let term = i64::try_from(ts).unwrap_or(i64::MAX);
        let info = PChannelInfo { name: name.to_owned(), term, ..PChannelInfo::default() };
        let nodes = &self.changer.nodes;
        let target = kind_name(kind.into());
        tracing::info!(node = node.server_id, kind = target, "a streaming node tries a WAL");
        let mut result = nodes.assign(node, info.clone(), OPEN_TIMEOUT).await.map_err(|error| {
            format!("streaming node {} cannot write and read the topic {name} in {target}: {error}", node.server_id)
        });
        if result.is_ok() && is_first && kind == WalName::Kafka {
            let append = append_to_probe(nodes, node, info.clone(), messages::large_notice(name));
            let appended =
                timeout(APPEND_TIMEOUT, append).await.unwrap_or_else(|_| Err("no answer in time".to_owned()));
            result = appended.map_err(|error| {
                format!("kafka takes no message of 2 MiB; set message.max.bytes=10485760 at the broker: {error}")
            });
        }
        let closed = nodes.remove(node, info, APPEND_TIMEOUT).await;
        let closed =
            closed.map_err(|error| format!("streaming node {} keeps the topic {name}: {error}", node.server_id));
        result.and(closed).map_err(Error::Obstacle)
    }

    fn recovery_key(&self, pchannel: &str) -> Vec<u8> {
        recovery_key(&self.changer.config.get().etcd.root_path, pchannel)
    }
}
