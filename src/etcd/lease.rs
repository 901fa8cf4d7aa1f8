//! etcd's Lease service. Grants and revocations go through Raft; the leader serves renewals and TTL queries.

use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt;
use futures::stream::BoxStream;
use prometheus_client::metrics::counter::Counter;
use roost_cluster::call::Call;
use roost_cluster::lessor::all_leases;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::relay::{LeaseRenewal, Relay};
use roost_raft::kv::Read;
use roost_state_machine::pb::etcd::api::lease_server::Lease as LeaseApi;
use roost_state_machine::pb::etcd::api::*;
use roost_state_machine::state::keyspace::{
    self, GrantLease, KeyspaceError, LeaseGranted, LeaseRevoked, MvccError, RevokeLease,
};
use tonic::{Request, Response, Status, Streaming};

use super::error::{self, LEASE_TTL_TOO_LARGE, RpcResult, keyspace_status};
use super::keyspace::{EtcdKeyspace, ReadCost};
use crate::limits;

/// Maximum number of renewals that one keep-alive stream sends to the leader at once. Further ones wait.
const LEASE_RENEWALS_PER_STREAM: usize = 256;

/// etcd 3.4 raises shorter TTLs to this value, which is 1.5 times its minimum election timeout.
const TTL_MIN_S: i64 = 2;
/// etcd's own maximum, some 285 years.
const TTL_MAX_S: i64 = 9_000_000_000;
/// The TTL that TimeToLive returns for a lease that does not exist.
const NO_TTL: i64 = -1;

#[derive(Clone)]
pub struct LeaseService {
    keyspace: EtcdKeyspace,
    relay: Arc<Relay>,
    renewals: Counter,
}

impl LeaseService {
    pub fn new(keyspace: EtcdKeyspace, relay: Arc<Relay>) -> Self {
        LeaseService { keyspace, relay, renewals: Counter::default() }
    }

    pub fn renewals(&self) -> &Counter {
        &self.renewals
    }

    /// Renews one lease. The response has a TTL of 0 if the lease does not exist.
    async fn keep_alive(self, mut call: Call, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        // The stream has no deadline, so give each renewal the default call timeout.
        call.deadline = Instant::now() + limits::CALL_TIMEOUT_DEFAULT;
        let ttl = match self.relay.renew(&call, id).await.map_err(error::status)? {
            LeaseRenewal::Renewed { ttl_s } => {
                self.renewals.inc();
                ttl_s
            }
            LeaseRenewal::NotFound => 0,
        };
        Ok(LeaseKeepAliveResponse { header: Some(self.keyspace.header()?), id, ttl })
    }

    pub const METHODS: MethodTable = MethodTable {
        service: "etcdserverpb.Lease",
        api: ApiKind::Etcd,
        methods: &[
            MethodSpec::local("LeaseGrant").unaudited().allow_milvus_nodes(),
            MethodSpec::local("LeaseRevoke").unaudited().allow_milvus_nodes(),
            MethodSpec::local("LeaseKeepAlive").unaudited().allow_detached().allow_milvus_nodes(),
            MethodSpec::local("LeaseTimeToLive").unaudited().allow_milvus_nodes(),
            MethodSpec::local("LeaseLeases").unaudited().allow_milvus_nodes(),
        ],
    };
}

#[tonic::async_trait]
impl LeaseApi for LeaseService {
    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> RpcResult<LeaseGrantResponse> {
        let call = Call::from_request(&request)?;
        let LeaseGrantRequest { ttl, id: requested_id } = request.into_inner();
        if ttl > TTL_MAX_S {
            return Err(LEASE_TTL_TOO_LARGE.status());
        }
        let ttl = ttl.max(TTL_MIN_S);
        loop {
            let id = if requested_id == 0 { random_id() } else { requested_id };
            match self.keyspace.submit_raw(&call, GrantLease { id, ttl_s: ttl }).await? {
                Ok(LeaseGranted { revision }) => {
                    let header = Some(self.keyspace.headers().build(revision));
                    return Ok(Response::new(LeaseGrantResponse { header, id, ttl, error: String::new() }));
                }
                Err(KeyspaceError::LeaseExists) if requested_id == 0 => {}
                Err(error) => return Err(keyspace_status(error)),
            }
        }
    }

    async fn lease_revoke(&self, request: Request<LeaseRevokeRequest>) -> RpcResult<LeaseRevokeResponse> {
        let call = Call::from_request(&request)?;
        let id = request.into_inner().id;
        let LeaseRevoked { revision } = self.keyspace.submit(&call, RevokeLease { id }).await?;
        Ok(Response::new(LeaseRevokeResponse { header: Some(self.keyspace.headers().build(revision)) }))
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

    /// Renews leases concurrently. Responses carry their lease ID and may be sent out of order.
    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> RpcResult<Self::LeaseKeepAliveStream> {
        let call = Call::from_request(&request)?;
        let service = self.clone();
        let renewals = request.into_inner().map(move |message| {
            let service = service.clone();
            let call = call.clone();
            async move { service.keep_alive(call, message?.id).await }
        });
        Ok(Response::new(renewals.buffer_unordered(LEASE_RENEWALS_PER_STREAM).boxed()))
    }

    async fn lease_time_to_live(&self, request: Request<LeaseTimeToLiveRequest>) -> RpcResult<LeaseTimeToLiveResponse> {
        let call = Call::from_request(&request)?;
        let LeaseTimeToLiveRequest { id, keys: with_keys } = request.into_inner();
        let Some(time) = self.relay.time_to_live(&call, id).await.map_err(error::status)? else {
            let header = Some(self.keyspace.header()?);
            return Ok(Response::new(LeaseTimeToLiveResponse { header, id, ttl: NO_TTL, ..Default::default() }));
        };
        let (header, keys) = if with_keys {
            let query = move |read: &dyn Read| Ok((keyspace::revisions(read)?.current, all_keys(read, id)?));
            let (revision, keys) = self.keyspace.read(&call, true, ReadCost::Scan, query).await?;
            (self.keyspace.headers().build(revision), keys)
        } else {
            (self.keyspace.header()?, Vec::new())
        };
        Ok(Response::new(LeaseTimeToLiveResponse {
            header: Some(header),
            id,
            ttl: time.remaining_s,
            granted_ttl: time.granted_s,
            keys,
        }))
    }

    async fn lease_leases(&self, request: Request<LeaseLeasesRequest>) -> RpcResult<LeaseLeasesResponse> {
        let call = Call::from_request(&request)?;
        let query = |read: &dyn Read| {
            let leases = all_leases(read)?.into_iter().map(|lease| LeaseStatus { id: lease.id }).collect();
            Ok((keyspace::revisions(read)?.current, leases))
        };
        let (revision, leases) = self.keyspace.read(&call, true, ReadCost::Scan, query).await?;
        let header = Some(self.keyspace.headers().build(revision));
        Ok(Response::new(LeaseLeasesResponse { header, leases }))
    }
}

/// Returns a positive id, as etcd does.
pub(crate) fn random_id() -> i64 {
    rand::random_range(1..=i64::MAX)
}

/// Returns every key of a lease, or an error if they do not fit into a reply.
fn all_keys(read: &dyn Read, id: i64) -> Result<Vec<Vec<u8>>, MvccError> {
    let mut keys: Vec<Vec<u8>> = Vec::new();
    let mut bytes = 0;
    loop {
        let page = keyspace::lease_keys(read, id, keys.last().map(Vec::as_slice), limits::LEASE_PAGE_SIZE)?;
        let is_last = page.len() < limits::LEASE_PAGE_SIZE;
        bytes += page.iter().map(Vec::len).sum::<usize>();
        if bytes > limits::REPLY_BYTES_MAX {
            return Err(KeyspaceError::TooManyKeys.into());
        }
        keys.extend(page);
        if is_last {
            return Ok(keys);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use roost_cluster::testing::call;
    use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
    use roost_state_machine::pb::etcd::api::lease_server::LeaseServer;
    use tonic::Code;
    use tonic::service::interceptor::InterceptedService;
    use tonic::transport::{Channel, Server};

    use super::*;
    use crate::testing;

    /// Starts the service of a leading node behind a real socket.
    async fn start_server() -> (LeaseClient<Channel>, EtcdKeyspace) {
        let (keyspace, relay) = testing::keyspace();
        let service = LeaseServer::new(LeaseService::new(keyspace.clone(), relay));
        let intercepted = InterceptedService::new(service, |mut request: Request<()>| {
            request.extensions_mut().insert(call());
            Ok(request)
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
        tokio::spawn(Server::builder().add_service(intercepted).serve_with_incoming(incoming));
        let channel = Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
        (LeaseClient::new(channel), keyspace)
    }

    fn error_of<T: std::fmt::Debug>(result: Result<Response<T>, Status>) -> (Code, String) {
        let status = result.unwrap_err();
        (status.code(), status.message().to_owned())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn leases_are_granted_shown_and_revoked_as_etcd_does() {
        let (mut client, keyspace) = start_server().await;
        let granted = client.lease_grant(LeaseGrantRequest { ttl: -5, id: 0 }).await.unwrap().into_inner();
        assert!(granted.id > 0 && granted.ttl == 2 && granted.header.unwrap().revision == 1);
        let with_id = client.lease_grant(LeaseGrantRequest { ttl: 100, id: 7 }).await.unwrap().into_inner();
        assert_eq!((with_id.id, with_id.ttl, with_id.error.as_str()), (7, 100, ""));
        let again = client.lease_grant(LeaseGrantRequest { ttl: 100, id: 7 }).await;
        assert_eq!(error_of(again), (Code::FailedPrecondition, "etcdserver: lease already exists".into()));
        let eternal = client.lease_grant(LeaseGrantRequest { ttl: 9_000_000_001, id: 0 }).await;
        assert_eq!(error_of(eternal), (Code::OutOfRange, "etcdserver: too large lease TTL".into()));
        client.lease_grant(LeaseGrantRequest { ttl: 9_000_000_000, id: 8 }).await.unwrap();

        for key in ["b", "a"] {
            let put = PutRequest { key: key.into(), lease: 7, ..PutRequest::default() };
            keyspace.put(&call(), put).await.unwrap();
        }
        let info = client.lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: true }).await.unwrap().into_inner();
        assert!((98..=100).contains(&info.ttl) && info.granted_ttl == 100);
        assert_eq!((info.keys, info.header.unwrap().revision), (vec![b"a".to_vec(), b"b".to_vec()], 3));
        let info = client.lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: false }).await.unwrap();
        assert_eq!(info.into_inner().keys, Vec::<Vec<u8>>::new());
        let keys = client.lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner().leases;
        let ids: Vec<i64> = keys.into_iter().map(|lease| lease.id).collect();
        assert_eq!(ids, [7, 8, granted.id]);

        let revoked = client.lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap().into_inner();
        assert_eq!(revoked.header.unwrap().revision, 4, "its keys went in one revision");
        let again = client.lease_revoke(LeaseRevokeRequest { id: 7 }).await;
        assert_eq!(error_of(again), (Code::NotFound, "etcdserver: requested lease not found".into()));
        let gone = client.lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: true }).await.unwrap().into_inner();
        assert_eq!((gone.id, gone.ttl, gone.granted_ttl, gone.keys.len()), (7, -1, 0, 0));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_stream_keeps_many_leases_alive() {
        let (mut client, _) = start_server().await;
        let count = i64::try_from(LEASE_RENEWALS_PER_STREAM).unwrap() * 2;
        for id in 1..=count {
            client.lease_grant(LeaseGrantRequest { ttl: 100 + id, id }).await.unwrap();
        }
        let request = futures::stream::iter((1..=count + 1).map(|id| LeaseKeepAliveRequest { id }));
        let mut responses = client.lease_keep_alive(request).await.unwrap().into_inner();
        let mut ttls = BTreeMap::new();
        while let Some(response) = responses.message().await.unwrap() {
            assert_eq!(response.header.unwrap().revision, 1);
            ttls.insert(response.id, response.ttl);
        }
        let mut expected: BTreeMap<i64, i64> = (1..=count).map(|id| (id, 100 + id)).collect();
        expected.insert(count + 1, 0);
        assert_eq!(ttls, expected, "one that is not there has a TTL of 0");
    }
}
