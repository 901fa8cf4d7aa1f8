//! The delegators that read a channel whose WAL changes. One of Milvus 2.6 goes on at the start of the new WAL, and
//! skips what it has not read of the old one. So each must have read that to its end, or is stopped. QueryCoord starts
//! none meanwhile, and replaces the stopped ones afterwards.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use roost_milvus::nodes::milvus_channel::NodeChannel;
use roost_state_machine::pb::common::{self, MsgBase, MsgType};
use roost_state_machine::pb::query::query_node_client::QueryNodeClient;
use roost_state_machine::pb::query::{
    ChannelVersionInfo, GetDataDistributionRequest, GetStatisticsRequest, UnsubDmChannelRequest,
};
use roost_state_machine::pb::{internal, store};
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::worker::exact_version;
use roost_state_machine::state::data::segment::collection_of;
use roost_state_machine::state::streaming::broadcast::message::to_pchannel;
use roost_state_machine::state::streaming::wal_change;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::channel::POLL_INTERVAL;
use super::{ChangeContext, Error};
use crate::limits;

/// How long writes wait for a delegator that lags. Searches can fail while a stopped one is replaced.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a delegator may take to reach the new WAL.
const RESUME_TIMEOUT: Duration = Duration::from_secs(20);
/// Before this release of Milvus, only a delegator on the WAL's node reaches it. The others get less time.
const REMOTE_RESUME_SINCE: [u32; 3] = [3, 0, 5];
const REMOTE_RESUME_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time without a strong read, operators are told.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);
const CONCURRENT_READS: usize = 32;
/// A node's report has about 100 bytes for each segment.
const REPORT_BYTES_MAX: usize = 256 << 20;

#[derive(Clone)]
pub(super) struct Delegator {
    node: i64,
    collection_id: i64,
    vchannel: String,
    resumes_remotely: bool,
    client: QueryNodeClient<NodeChannel>,
}

impl Delegator {
    /// Counts the rows as of `ts`, for which the delegator first reads its WAL that far.
    async fn read(&self, ts: u64) -> Result<(), String> {
        let req = internal::GetStatisticsRequest {
            base: base(MsgType::GetCollectionStatistics, self.node),
            collection_id: self.collection_id,
            guarantee_timestamp: ts,
            ..Default::default()
        };
        let request =
            GetStatisticsRequest { req: Some(req), dml_channels: vec![self.vchannel.clone()], ..Default::default() };
        check(self.client.clone().get_statistics(request).await.map(|response| response.into_inner().status))
    }

    async fn read_within(&self, ts: u64, limit: Duration) -> Result<(), String> {
        let mut reason = "it has not read its WAL that far".to_owned();
        let attempts = async {
            while let Err(error) = self.read(ts).await {
                reason = error;
                sleep(READ_RETRY_DELAY).await;
            }
        };
        let result = timeout(limit, attempts).await;
        result.map_err(|_| reason)
    }

    async fn stop(&self, reason: &str) -> Result<(), Error> {
        tracing::info!(vchannel = self.vchannel, node = self.node, reason, "stopping a delegator for the new WAL");
        let request = UnsubDmChannelRequest {
            base: base(MsgType::UnsubDmChannel, self.node),
            node_id: self.node,
            collection_id: self.collection_id,
            channel_name: self.vchannel.clone(),
        };
        let response = timeout(limits::CALL_TIMEOUT_DEFAULT, self.client.clone().unsub_dm_channel(request)).await;
        let response = response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
        check(response.map(|response| Some(response.into_inner()))).map_err(|error| self.obstacle("stop", &error))
    }

    fn obstacle(&self, action: &str, reason: &str) -> Error {
        Error::Obstacle(format!("the delegator of {} on node {} does not {action}: {reason}", self.vchannel, self.node))
    }
}

fn base(msg_type: MsgType, node: i64) -> Option<MsgBase> {
    Some(MsgBase { msg_type: msg_type.into(), source_id: node, target_id: node, ..Default::default() })
}

fn check(response: Result<Option<common::Status>, Status>) -> Result<(), String> {
    match response.map_err(|status| status.message().to_owned())? {
        Some(status) if status.code != 0 || status.error_code != 0 => Err(status.reason),
        _ => Ok(()),
    }
}

/// Does the work for all delegators, a limited number at a time.
async fn for_each<F: Future<Output = Result<(), Error>>>(
    delegators: Vec<Delegator>,
    work: impl Fn(Delegator) -> F,
) -> Result<(), Error> {
    let futures: Vec<F> = delegators.into_iter().map(work).collect();
    stream::iter(futures).buffer_unordered(CONCURRENT_READS).try_collect().await
}

impl ChangeContext<'_> {
    /// Fails unless all streaming nodes answer, because a silent one may have a delegator too.
    pub(super) async fn list_delegators(&self, pchannel: &str) -> Result<Vec<Delegator>, Error> {
        let readers = self.streaming_nodes()?.into_iter().filter_map(|(_, reader)| reader);
        let lists = try_join_all(readers.map(|reader| self.delegators_on(reader, pchannel))).await?;
        Ok(lists.into_iter().flatten().collect())
    }

    async fn delegators_on(&self, reader: store::Worker, pchannel: &str) -> Result<Vec<Delegator>, Error> {
        let node = reader.id;
        let silent = |reason: String| Error::Obstacle(format!("node {node} does not list its delegators: {reason}"));
        let channel = self.changer.nodes.dial(&reader).map_err(|error| silent(error.to_string()))?;
        let client = QueryNodeClient::new(channel).max_decoding_message_size(REPORT_BYTES_MAX);
        let request = GetDataDistributionRequest { base: base(MsgType::GetDistribution, node), ..Default::default() };
        let response = timeout(limits::NODE_STATUS_TIMEOUT, client.clone().get_data_distribution(request)).await;
        let response = response.map_err(|_| silent("no answer in time".to_owned()))?;
        let report = response.map_err(|status| silent(status.message().to_owned()))?.into_inner();
        check(Ok(report.status)).map_err(silent)?;
        let watched = report.channels.into_iter().filter(|info| to_pchannel(&info.channel) == pchannel);
        let delegator = |info: ChannelVersionInfo| Delegator {
            node,
            collection_id: info.collection,
            vchannel: info.channel,
            resumes_remotely: exact_version(&reader.version).is_some_and(|version| version >= REMOTE_RESUME_SINCE),
            client: client.clone(),
        };
        Ok(watched.map(delegator).collect())
    }

    /// Lists the delegators of a held channel. A node reports one only when its start is complete.
    async fn final_delegators(&self, pchannel: &str) -> Result<Vec<Delegator>, Error> {
        while (self.changer.watches)(pchannel.to_owned()).await? {
            sleep(POLL_INTERVAL).await;
        }
        self.list_delegators(pchannel).await
    }

    /// Returns when each delegator has read the WAL up to `ts`, or is stopped.
    pub(super) async fn drain_delegators(&self, pchannel: &str, ts: u64) -> Result<(), Error> {
        let drain = |delegator: Delegator| async move {
            // A sound one fails a read too if it has needed 3 s to follow the channel to its new term.
            let Err(reason) = delegator.read_within(ts, DRAIN_TIMEOUT).await else { return Ok(()) };
            delegator.stop(&reason).await
        };
        for_each(self.final_delegators(pchannel).await?, drain).await
    }

    pub(super) async fn stop_all_delegators(&self, pchannel: &str) -> Result<(), Error> {
        let stop = |delegator: Delegator| async move { delegator.stop("its WAL is replayed").await };
        for_each(self.final_delegators(pchannel).await?, stop).await
    }

    /// Returns when every delegator, and one of each loaded shard, has answered a strong read in the new WAL.
    pub(super) async fn read_strongly(&self, row: &store::PChannel) -> Result<(), Error> {
        let ts = self.timestamp().await?;
        let owner = row.node.as_ref().map_or(0, |node| node.server_id);
        let resume = |delegator: Delegator| async move {
            let can_resume = delegator.node == owner || delegator.resumes_remotely;
            let limit = if can_resume { RESUME_TIMEOUT } else { REMOTE_RESUME_TIMEOUT };
            let Err(reason) = delegator.read_within(ts, limit).await else { return Ok(()) };
            self.check_term(row)?;
            delegator.stop(&reason).await
        };
        // Their replacements may need long to load, and must not be stopped by the next attempt.
        let switch = (row.name.clone(), row.wal.unwrap_or_default().since_ts);
        if !self.resumed.lock().contains(&switch) {
            for_each(self.list_delegators(&row.name).await?, resume).await?;
            self.resumed.lock().insert(switch);
        }
        let deadline = Instant::now() + READ_TIMEOUT;
        loop {
            let result = self.read_all(&row.name, ts).await;
            if result.is_ok() || Instant::now() >= deadline {
                return result;
            }
            self.check_term(row)?;
            sleep(READ_RETRY_DELAY).await;
        }
    }

    async fn read_all(&self, pchannel: &str, ts: u64) -> Result<(), Error> {
        let delegators = self.list_delegators(pchannel).await?;
        let mut unserved = loaded_vchannels(&self.leader.view()?, pchannel)?;
        for delegator in &delegators {
            unserved.remove(&delegator.vchannel);
        }
        if let Some(vchannel) = unserved.first() {
            return Err(Error::Obstacle(format!("the loaded vchannel {vchannel} has no delegator")));
        }
        let read = |delegator: Delegator| async move {
            let result = delegator.read_within(ts, DRAIN_TIMEOUT).await;
            result.map_err(|reason| delegator.obstacle("answer a strong read", &reason))
        };
        for_each(delegators, read).await
    }
}

/// Returns the pchannel's vchannels that proxies can search.
fn loaded_vchannels(view: &View<'_>, pchannel: &str) -> io::Result<BTreeSet<String>> {
    let mut loaded = BTreeSet::new();
    for vchannel in wal_change::unflushed_vchannels(view.as_ref(), pchannel, u64::MAX)? {
        let id = collection_of(&vchannel).unwrap_or_default();
        let serving = view.serving(id)?;
        let is_served = serving.residency() == store::Residency::Resident && serving.channels.contains(&vchannel);
        if is_served && view.load(id)?.is_some() {
            loaded.insert(vchannel);
        }
    }
    Ok(loaded)
}
