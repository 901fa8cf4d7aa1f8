//! The Election service. The oldest key under an election's name belongs to the leader, and its value is what the
//! leader proclaims.

use futures::stream::BoxStream;
use roost_core::cluster::call::Call;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::pb::etcd::api::request_op::Request as Op;
use roost_core::pb::etcd::api::{DeleteRangeRequest, PutRequest, ResponseHeader};
use roost_core::pb::etcd::election::election_server::Election;
use roost_core::pb::etcd::election::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use roost_core::pb::etcd::kv;
use roost_core::pb::etcd::kv::event::EventType;
use tonic::{Request, Response, Status};

use super::lock_queue::{LockQueue, Missed, QueuedKey, as_client, lost, step};
use super::setting_keys;
use super::watch::Subscription;

const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const MISSING_LEADER: &str = "\"leader\" field must be provided";

/// Implements etcd's Election service.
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
        let response = self.locks.if_created(call, key, revision, put).await?;
        if response.succeeded { Ok(response.header) } else { Err(Status::unknown(NOT_LEADER)) }
    }
}

impl ElectionService {
    pub const METHODS: MethodTable = MethodTable {
        service: "v3electionpb.Election",
        api: Api::Etcd,
        rows: &[
            Row::here("Campaign").unaudited().waits().for_milvus(),
            Row::here("Proclaim").unaudited().for_milvus(),
            Row::here("Leader").unaudited().for_milvus(),
            Row::here("Observe").unaudited().for_milvus(),
            Row::here("Resign").unaudited().for_milvus(),
        ],
    };
}

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        setting_keys::check(&request)?;
        let call = Call::of(&request)?;
        let CampaignRequest { name, lease, value } = request.into_inner();
        let lease = self.locks.lease(&call, lease).await?;
        let place = self.locks.queue(&call, &name, lease, value.clone()).await?;
        let held = self.locks.hold(&call, &place);
        let QueuedKey { key, revision: rev, found, .. } = &place;
        let won = async {
            if found.as_ref().is_some_and(|found| found.value != value) {
                self.proclaim_value(&call, (key.as_slice(), *rev, lease), value).await?;
            }
            self.locks.wait(&call, &name, &place).await.map_err(|missed| match missed {
                Missed::KeyGone => Status::unknown(NOT_LEADER),
                Missed::Failed(status) => status,
            })
        };
        if let Err(status) = won.await {
            held.withdraw().await;
            return Err(status);
        }
        held.keep();
        let leader = Some(LeaderKey { name, key: place.key, rev: place.revision, lease });
        Ok(Response::new(CampaignResponse { header: place.header, leader }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        setting_keys::check(&request)?;
        let call = Call::of(&request)?;
        let ProclaimRequest { leader, value } = request.into_inner();
        let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(|| Status::unknown(MISSING_LEADER))?;
        let lease = self.locks.lease(&call, lease).await?;
        let header = self.proclaim_value(&call, (&key, rev, lease), value).await?;
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        let call = Call::of(&request)?;
        let mut first = self.locks.first(&call, &request.into_inner().name).await?;
        let kv = Some(first.kvs.pop().ok_or_else(|| Status::unknown(NO_LEADER))?);
        Ok(Response::new(LeaderResponse { header: first.header, kv }))
    }

    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    /// Streams every leader and its proclamations, starting with the current leader or, if there is none, the next one.
    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let call = Call::of(&request)?;
        let name = request.into_inner().name;
        let observer = Observer { locks: self.locks.clone(), call, name, led: None, over: false };
        let next = |mut observer: Observer| async move {
            if observer.over {
                return None;
            }
            let seen = observer.next().await;
            observer.over = seen.is_err();
            Some((seen, observer))
        };
        Ok(Response::new(Box::pin(futures::stream::unfold(observer, next))))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        setting_keys::check(&request)?;
        let call = step(&Call::of(&request)?);
        let leader = request.into_inner().leader.ok_or_else(|| Status::unknown(MISSING_LEADER))?;
        let delete = Op::RequestDeleteRange(DeleteRangeRequest { key: leader.key.clone(), ..Default::default() });
        let response = self.locks.if_created(&call, &leader.key, leader.rev, delete).await.map_err(as_client)?;
        Ok(Response::new(ResignResponse { header: response.header }))
    }
}

struct Observer {
    locks: LockQueue,
    call: Call,
    name: Vec<u8>,
    /// The changes of the leader's key that have not been sent yet.
    led: Option<(Subscription, std::collections::VecDeque<kv::Event>)>,
    over: bool,
}

impl Observer {
    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        loop {
            let Some((changes, events)) = &mut self.led else { return self.lead().await };
            match events.pop_front() {
                Some(event) if event.r#type == EventType::Delete as i32 => self.led = None,
                Some(event) => {
                    let kv = event.kv.unwrap_or_default();
                    return Ok(self.response(kv.mod_revision, kv));
                }
                None => events.extend(changes.next().await.map_err(lost)?.1),
            }
        }
    }

    /// Returns the current leader, or waits for the next one.
    async fn lead(&mut self) -> Result<LeaderResponse, Status> {
        // The stream has no deadline, but each read has the time of one call.
        self.call.deadline = std::time::Instant::now() + roost_core::limits::CALL_TIME_DEFAULT;
        let mut first = self.locks.first(&self.call, &self.name).await?;
        let seen = first.header.as_ref().map_or(0, |header| header.revision);
        let (revision, kv) = match first.kvs.pop() {
            Some(kv) => (seen, kv),
            None => {
                let mut all = self.locks.watch_all(&self.name, seen)?;
                let kv = loop {
                    let (_, events) = all.next().await.map_err(lost)?;
                    let put = events.into_iter().find(|event| event.r#type == EventType::Put as i32);
                    if let Some(kv) = put.and_then(|event| event.kv) {
                        break kv;
                    }
                };
                (kv.mod_revision, kv)
            }
        };
        self.led = Some((self.locks.watch(&kv.key, revision)?, Default::default()));
        Ok(self.response(revision, kv))
    }

    fn response(&self, revision: i64, kv: kv::KeyValue) -> LeaderResponse {
        LeaderResponse { header: Some(self.locks.keyspace.headers().stamp(revision)), kv: Some(kv) }
    }
}
