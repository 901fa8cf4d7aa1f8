//! One of the two servers under comparison: sends it requests and normalizes the responses.

use roost::pb::etcd::api::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, HashKvRequest, HashKvResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, TxnResponse, WatchCreateRequest,
};
use tonic::Status;

use super::ask::Step;
use super::neutral::Normalizer;
use super::watching::{CreateResult, WatchStream};
use crate::support::etcd::{EtcdClient, timed};

/// The remaining time of a lease may differ by this much, because the two servers are queried one after the other.
pub const TTL_SLACK_S: i64 = 30;
/// Leases shorter than this could expire within a sequence.
const MIN_SAFE_TTL_S: i64 = 4000;

#[derive(Clone, Debug, PartialEq)]
pub enum StepResult {
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compact(CompactionResponse),
    Grant(LeaseGrantResponse),
    Revoke(LeaseRevokeResponse),
    KeepAlive(Option<LeaseKeepAliveResponse>),
    TimeToLive(LeaseTimeToLiveResponse),
    Leases(LeaseLeasesResponse),
    HashKv(HashKvResponse),
    Opened(CreateResult),
    Cancelled(bool),
    Progress(Option<i64>),
    Refused(i32, String),
}

/// A server of one or more nodes, which receive requests in turn.
pub struct Side {
    nodes: Vec<EtcdClient>,
    asked: usize,
    /// The revision of the server's last compaction.
    compacted: i64,
    pub normalizer: Normalizer,
    pub stream: Option<WatchStream>,
}

impl Side {
    pub fn new(nodes: Vec<EtcdClient>) -> Self {
        Side { nodes, asked: 0, compacted: 0, normalizer: Normalizer::default(), stream: None }
    }

    fn next(&mut self) -> EtcdClient {
        self.asked += 1;
        self.nodes[self.asked % self.nodes.len()].clone()
    }

    /// Returns a node that has applied every acknowledged write, so its local answers equal those of the leader.
    async fn synced_node(&mut self) -> Result<EtcdClient, Status> {
        let node = self.next();
        let anything = RangeRequest { key: b"a".to_vec(), count_only: true, ..RangeRequest::default() };
        timed(node.kv.clone().range(anything)).await?;
        Ok(node)
    }

    /// Removes the leases and keys of earlier sequences. Returns the revision at which the new sequence begins.
    pub async fn begin(&mut self) -> Result<i64, Status> {
        self.stream = None;
        let node = self.synced_node().await?;
        let leases = timed(node.lease.clone().lease_leases(LeaseLeasesRequest {})).await?.leases;
        for lease in leases {
            timed(node.lease.clone().lease_revoke(LeaseRevokeRequest { id: lease.id })).await?;
        }
        let all = DeleteRangeRequest { key: vec![0], range_end: vec![0], prev_kv: false };
        let revision = timed(node.kv.clone().delete_range(all)).await?.header.unwrap_or_default().revision;
        if revision > 1 {
            // The compaction is rejected if nothing was written since the last one.
            let compact = CompactionRequest { revision, physical: true };
            let _ = timed(node.kv.clone().compact(compact)).await;
            self.compacted = revision;
        }
        self.normalizer = Normalizer::new(revision);
        Ok(revision)
    }

    /// Sends a request and waits for all its effects.
    pub async fn step(&mut self, step: &Step) -> StepResult {
        match self.send(step.clone()).await {
            Ok(response) => response,
            Err(status) => StepResult::Refused(status.code().into(), status.message().to_owned()),
        }
    }

    async fn send(&mut self, step: Step) -> Result<StepResult, Status> {
        Ok(match step {
            Step::Range(mut range) => {
                let mut node = if range.serializable { self.synced_node().await? } else { self.next() };
                self.normalizer.resolve_range(&mut range);
                let mut response = timed(node.kv.range(range)).await?;
                self.normalizer.normalize_range(&mut response);
                StepResult::Range(response)
            }
            Step::Put(mut put) => {
                put.lease = self.normalizer.resolve_lease(put.lease);
                let mut response = timed(self.next().kv.put(put)).await?;
                self.normalizer.normalize_put(&mut response);
                StepResult::Put(response)
            }
            Step::DeleteRange(delete) => {
                let mut response = timed(self.next().kv.delete_range(delete)).await?;
                self.normalizer.normalize_delete(&mut response);
                StepResult::DeleteRange(response)
            }
            Step::Txn(mut txn) => {
                // The transaction may contain only serializable reads.
                let mut node = self.synced_node().await?;
                self.normalizer.resolve_txn(&mut txn);
                let mut response = timed(node.kv.txn(txn)).await?;
                self.normalizer.normalize_txn(&mut response);
                StepResult::Txn(response)
            }
            Step::Compact { revision, physical } => {
                let revision = self.normalizer.resolve_revision(revision);
                let mut response = timed(self.next().kv.compact(CompactionRequest { revision, physical })).await?;
                self.compacted = revision;
                self.normalizer.normalize_header(&mut response.header);
                StepResult::Compact(response)
            }
            Step::HashKv { revision } => {
                let mut node = self.synced_node().await?;
                let revision = self.normalizer.resolve_revision(revision);
                let mut response = timed(node.maintenance.hash_kv(HashKvRequest { revision })).await?;
                self.normalizer.normalize_header(&mut response.header);
                self.normalizer.normalize_revision(&mut response.compact_revision);
                // etcd 3.4 does not have this field.
                response.hash_revision = 0;
                StepResult::HashKv(response)
            }
            Step::Watch(create) => self.open_watch(create).await?,
            Step::Cancel { nth } => match &mut self.stream {
                Some(stream) => StepResult::Cancelled(stream.cancel(nth).await?),
                None => StepResult::Cancelled(false),
            },
            Step::Progress => {
                self.settle().await?;
                match &mut self.stream {
                    Some(stream) => StepResult::Progress(Some(stream.progress(&self.normalizer).await?)),
                    None => StepResult::Progress(None),
                }
            }
            step => self.send_lease_step(step).await?,
        })
    }

    async fn send_lease_step(&mut self, step: Step) -> Result<StepResult, Status> {
        Ok(match step {
            Step::Grant { id, ttl } => StepResult::Grant(self.grant(id, ttl).await?),
            Step::GrantBriefly { id, ttl } => {
                let granted = self.grant(id, ttl).await?;
                timed(self.next().lease.lease_revoke(LeaseRevokeRequest { id })).await?;
                StepResult::Grant(granted)
            }
            Step::Revoke { id } => {
                let id = self.normalizer.resolve_lease(id);
                let mut response = timed(self.next().lease.lease_revoke(LeaseRevokeRequest { id })).await?;
                self.normalizer.normalize_header(&mut response.header);
                StepResult::Revoke(response)
            }
            Step::KeepAlive { id } => {
                let mut node = self.synced_node().await?;
                let request = LeaseKeepAliveRequest { id: self.normalizer.resolve_lease(id) };
                let mut responses = timed(node.lease.lease_keep_alive(tokio_stream::iter([request]))).await?;
                let mut response = responses.message().await?;
                if let Some(response) = &mut response {
                    self.normalizer.normalize_header(&mut response.header);
                    self.normalizer.normalize_lease(&mut response.id);
                }
                StepResult::KeepAlive(response)
            }
            Step::TimeToLive { id, keys } => {
                let mut node = self.synced_node().await?;
                let request = LeaseTimeToLiveRequest { id: self.normalizer.resolve_lease(id), keys };
                let mut response = timed(node.lease.lease_time_to_live(request)).await?;
                self.normalizer.normalize_header(&mut response.header);
                self.normalizer.normalize_lease(&mut response.id);
                // etcd lists the keys in the order of a Go map, which is random.
                response.keys.sort_unstable();
                if response.granted_ttl > MIN_SAFE_TTL_S && (response.ttl - response.granted_ttl).abs() <= TTL_SLACK_S {
                    response.ttl = response.granted_ttl;
                }
                StepResult::TimeToLive(response)
            }
            _ => {
                let mut node = self.synced_node().await?;
                let mut response = timed(node.lease.lease_leases(LeaseLeasesRequest {})).await?;
                self.normalizer.normalize_header(&mut response.header);
                for lease in response.leases.iter_mut() {
                    self.normalizer.normalize_lease(&mut lease.id);
                }
                // etcd sorts the leases by remaining time, which differs between the servers.
                response.leases.sort_by_key(|lease| lease.id);
                StepResult::Leases(response)
            }
        })
    }

    async fn grant(&mut self, id: i64, ttl: i64) -> Result<LeaseGrantResponse, Status> {
        let chosen = id == 0;
        let mut response = timed(self.next().lease.lease_grant(LeaseGrantRequest { id, ttl })).await?;
        self.normalizer.normalize_header(&mut response.header);
        if chosen {
            response.id = self.normalizer.record_lease(response.id);
        }
        Ok(response)
    }

    async fn open_watch(&mut self, mut create: WatchCreateRequest) -> Result<StepResult, Status> {
        create.start_revision = self.normalizer.resolve_revision(create.start_revision);
        // The watcher could start at a deletion at exactly the compacted revision. etcd 3.4 drops that event; Roost and
        // etcd from 3.5.18 on keep it.
        if create.start_revision == self.compacted {
            create.start_revision += 1;
        }
        if self.stream.is_none() {
            let node = self.synced_node().await?;
            self.stream = Some(WatchStream::open(node));
        }
        let Some(stream) = &mut self.stream else { return Err(Status::internal("no stream")) };
        // A watcher without a start revision begins at the node's current revision, so the node must be up to date.
        stream.catch_up().await?;
        let opened = stream.create(create).await?;
        // A watcher that starts in the past catches up in the background. No compaction may happen before it has.
        self.settle().await?;
        Ok(StepResult::Opened(opened))
    }

    /// Waits until every watcher has delivered all its events. Changes the first key of each watcher and waits for that
    /// event.
    pub async fn settle(&mut self) -> Result<(), Status> {
        let keys = self.stream.as_ref().map(WatchStream::first_keys).unwrap_or_default();
        let mut marks = Vec::new();
        for key in keys {
            let put = PutRequest { key: key.clone(), ..PutRequest::default() };
            timed(self.next().kv.put(put)).await?;
            let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
            let deleted = timed(self.next().kv.delete_range(delete)).await?.header.unwrap_or_default().revision;
            marks.push((key, deleted));
        }
        match &self.stream {
            Some(stream) => stream.wait_for_markers(&marks).await,
            None => Ok(()),
        }
    }

    /// Returns the events that each watcher delivered, with revisions relative to the start of the sequence.
    pub fn delivered(&self) -> Vec<super::watching::WatchHistory> {
        self.stream.as_ref().map(|stream| stream.delivered(&self.normalizer)).unwrap_or_default()
    }
}
