//! The Election service. The oldest key under an election's name belongs to the leader, and its value is what the
//! leader proclaims.

use futures::stream::BoxStream;
use roost_cluster::call::Call;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::pb::etcd::api::{DeleteRangeRequest, PutRequest, ResponseHeader};
use roost_state_machine::pb::etcd::election::election_server::Election;
use roost_state_machine::pb::etcd::election::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use roost_state_machine::pb::etcd::kv;
use roost_state_machine::pb::etcd::kv::event::EventType;
use tonic::{Request, Response, Status};

use super::lock_queue::{LockQueue, LockWaitError, QueuedKey, strip_code, sub_call, subscription_status};
use super::setting_keys;
use super::watch::KeySubscription;

const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const MISSING_LEADER: &str = "\"leader\" field must be provided";

#[derive(Clone)]
pub struct ElectionService {
    locks: LockQueue,
}

impl ElectionService {
    pub fn new(locks: LockQueue) -> Self {
        ElectionService { locks }
    }

    async fn proclaim_value(
        &self,
        call: &Call,
        leader: (&[u8], i64, i64),
        value: Vec<u8>,
    ) -> Result<Option<ResponseHeader>, Status> {
        let (key, revision, lease) = leader;
        let put = Op::RequestPut(PutRequest { key: key.to_vec(), value, lease, ..Default::default() });
        let response = self.locks.txn_if_created(call, key, revision, put).await?;
        if response.succeeded { Ok(response.header) } else { Err(Status::unknown(NOT_LEADER)) }
    }

    pub const METHODS: MethodTable = MethodTable {
        service: "v3electionpb.Election",
        api: ApiKind::Etcd,
        methods: &[
            MethodSpec::local("Campaign").unaudited().blocking().allow_milvus_nodes(),
            MethodSpec::local("Proclaim").unaudited().allow_milvus_nodes(),
            MethodSpec::local("Leader").unaudited().allow_milvus_nodes(),
            MethodSpec::local("Observe").unaudited().allow_milvus_nodes(),
            MethodSpec::local("Resign").unaudited().allow_milvus_nodes(),
        ],
    };
}

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        setting_keys::check(&request)?;
        let call = Call::from_request(&request)?;
        let CampaignRequest { name, lease, value } = request.into_inner();
        let lease = self.locks.lease(&call, lease).await?;
        let queued = self.locks.enqueue(&call, &name, lease, value.clone()).await?;
        let guard = self.locks.guard(&call, &queued);
        let QueuedKey { key, revision: rev, existing, .. } = &queued;
        let campaign = async {
            if existing.as_ref().is_some_and(|existing| existing.value != value) {
                self.proclaim_value(&call, (key.as_slice(), *rev, lease), value).await?;
            }
            self.locks.wait(&call, &name, &queued).await.map_err(|err| match err {
                LockWaitError::KeyGone => Status::unknown(NOT_LEADER),
                LockWaitError::Failed(status) => status,
            })
        };
        if let Err(status) = campaign.await {
            guard.withdraw().await;
            return Err(status);
        }
        guard.disarm();
        let leader = Some(LeaderKey { name, key: queued.key, rev: queued.revision, lease });
        Ok(Response::new(CampaignResponse { header: queued.header, leader }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        setting_keys::check(&request)?;
        let call = Call::from_request(&request)?;
        let ProclaimRequest { leader, value } = request.into_inner();
        let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(|| Status::unknown(MISSING_LEADER))?;
        let lease = self.locks.lease(&call, lease).await?;
        let header = self.proclaim_value(&call, (&key, rev, lease), value).await?;
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        let call = Call::from_request(&request)?;
        let mut first = self.locks.first(&call, &request.into_inner().name).await?;
        let kv = Some(first.kvs.pop().ok_or_else(|| Status::unknown(NO_LEADER))?);
        Ok(Response::new(LeaderResponse { header: first.header, kv }))
    }

    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    /// Streams every leader and its proclamations, starting with the current leader or, if there is none, the next one.
    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let call = Call::from_request(&request)?;
        let name = request.into_inner().name;
        let observer = Observer { locks: self.locks.clone(), call, name, leader_watch: None, done: false };
        let next = |mut observer: Observer| async move {
            if observer.done {
                return None;
            }
            let result = observer.next().await;
            observer.done = result.is_err();
            Some((result, observer))
        };
        Ok(Response::new(Box::pin(futures::stream::unfold(observer, next))))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        setting_keys::check(&request)?;
        let call = sub_call(&Call::from_request(&request)?);
        let leader = request.into_inner().leader.ok_or_else(|| Status::unknown(MISSING_LEADER))?;
        let delete = Op::RequestDeleteRange(DeleteRangeRequest { key: leader.key.clone(), ..Default::default() });
        let response = self.locks.txn_if_created(&call, &leader.key, leader.rev, delete).await.map_err(strip_code)?;
        Ok(Response::new(ResignResponse { header: response.header }))
    }
}

struct Observer {
    locks: LockQueue,
    call: Call,
    name: Vec<u8>,
    /// The watch on the leader's key, and the events that have not been sent yet.
    leader_watch: Option<(KeySubscription, std::collections::VecDeque<kv::Event>)>,
    done: bool,
}

impl Observer {
    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        loop {
            let Some((changes, events)) = &mut self.leader_watch else { return self.next_leader().await };
            match events.pop_front() {
                Some(event) if event.r#type == EventType::Delete as i32 => self.leader_watch = None,
                Some(event) => {
                    let kv = event.kv.unwrap_or_default();
                    return Ok(self.response(kv.mod_revision, kv));
                }
                None => events.extend(changes.next().await.map_err(subscription_status)?.1),
            }
        }
    }

    /// Returns the current leader, or waits for the next one.
    async fn next_leader(&mut self) -> Result<LeaderResponse, Status> {
        // The stream has no deadline, so give each read the default call timeout.
        self.call.deadline = std::time::Instant::now() + roost_state_machine::limits::CALL_TIMEOUT_DEFAULT;
        let mut first = self.locks.first(&self.call, &self.name).await?;
        let read_revision = first.header.as_ref().map_or(0, |header| header.revision);
        let (revision, kv) = match first.kvs.pop() {
            Some(kv) => (read_revision, kv),
            None => {
                let mut subscription = self.locks.watch_prefix(&self.name, read_revision)?;
                let kv = loop {
                    let (_, events) = subscription.next().await.map_err(subscription_status)?;
                    let put = events.into_iter().find(|event| event.r#type == EventType::Put as i32);
                    if let Some(kv) = put.and_then(|event| event.kv) {
                        break kv;
                    }
                };
                (kv.mod_revision, kv)
            }
        };
        self.leader_watch = Some((self.locks.watch(&kv.key, revision)?, Default::default()));
        Ok(self.response(revision, kv))
    }

    fn response(&self, revision: i64, kv: kv::KeyValue) -> LeaderResponse {
        LeaderResponse { header: Some(self.locks.keyspace.headers().build(revision)), kv: Some(kv) }
    }
}
