//! etcd's Cluster service, backed by Raft membership; a member ID is a node ID. A new node must be running before it is
//! added, because it is queried for its ID. Any member accepts changes and forwards them to the leader's admin API.

use std::sync::Arc;
use std::time::Instant;

use roost_admin::MemberClient;
use roost_cluster::call::Call;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::peers::MemberAddress;
use roost_cluster::raft_node::{ClusterMember, RaftNode};
use roost_config::{LinkKind, TlsConfig, TlsMode};
use roost_state_machine::limits;
use roost_state_machine::pb::admin;
use roost_state_machine::pb::etcd::api::cluster_server::Cluster;
use roost_state_machine::pb::etcd::api::*;
use tonic::{Request, Response, Status};

use super::HeaderBuilder;
use super::admin_client::{AdminStub, LeaderAdmin, is_lagging, to_etcd};
use super::error::{
    self, MEMBER_BAD_URLS, MEMBER_EXISTS, MEMBER_NOT_FOUND, MEMBER_NOT_LEARNER, PEER_URL_EXISTS, RpcResult,
};

#[derive(Clone)]
pub struct ClusterService {
    raft: Arc<dyn RaftNode>,
    headers: HeaderBuilder,
    admin: LeaderAdmin,
    member_client: Arc<dyn MemberClient>,
    schemes: UrlSchemes,
}

impl ClusterService {
    pub fn new(
        raft: Arc<dyn RaftNode>,
        headers: HeaderBuilder,
        admin: LeaderAdmin,
        member_client: Arc<dyn MemberClient>,
        tls: &TlsConfig,
    ) -> Self {
        ClusterService { raft, headers, admin, member_client, schemes: UrlSchemes::new(tls) }
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(self.headers.build(0))
    }

    fn find_member(&self, id: u64) -> Result<ClusterMember, Status> {
        let member = self.raft.members().into_iter().find(|member| member.id == id);
        member.ok_or_else(|| MEMBER_NOT_FOUND.status())
    }

    /// Returns the id and the addresses of the node that answers at this peer address.
    async fn discover(&self, address: &str) -> Result<admin::MemberAddRequest, Status> {
        let unreachable = |reason: String| {
            let advice = "start the new node first (without cluster.initial_members), because its id is read from it";
            Status::failed_precondition(format!("etcdserver: no node answers at http://{address}: {reason}; {advice}"))
        };
        let status = self.member_client.status(MemberAddress::Peer(address)).await.map_err(unreachable)?;
        let cluster = self.raft.cluster_id();
        if !status.cluster_id.is_empty() && status.cluster_id != cluster {
            let node = status.node_id;
            let other = &status.cluster_id;
            return Err(Status::failed_precondition(format!(
                "etcdserver: node {node} at http://{address} belongs to another cluster ({other}); wipe its data first"
            )));
        }
        Ok(admin::MemberAddRequest { id: status.node_id, address: status.address })
    }

    async fn promote(&self, id: u64, deadline: Instant) -> Result<Vec<Member>, Status> {
        let request = admin::MemberPromoteRequest { id, force: false };
        let rpc = |mut client: AdminStub| async move { client.member_promote(request).await };
        self.admin.call(deadline, rpc).await.map(|response| self.schemes.convert_members(response.members))
    }

    /// Promotes a learner once it has caught up. Every voter begins as a learner.
    async fn promote_when_ready(&self, id: u64, deadline: Instant) -> Result<Vec<Member>, Status> {
        loop {
            match self.promote(id, deadline).await {
                Err(status) if is_lagging(&status) && Instant::now() + limits::REPLACE_POLL_INTERVAL < deadline => {
                    tokio::time::sleep(limits::REPLACE_POLL_INTERVAL).await;
                }
                Err(status) if is_lagging(&status) => {
                    return Err(Status::unavailable(format!(
                        "etcdserver: member {id} was added as a learner and has not caught up yet; promote it later"
                    )));
                }
                outcome => return outcome.map_err(to_etcd),
            }
        }
    }

    pub const METHODS: MethodTable = MethodTable {
        service: "etcdserverpb.Cluster",
        api: ApiKind::Etcd,
        methods: &[
            MethodSpec::local("MemberAdd"),
            MethodSpec::local("MemberRemove"),
            MethodSpec::local("MemberUpdate"),
            MethodSpec::local("MemberList").unaudited().allow_milvus_nodes(),
            MethodSpec::local("MemberPromote"),
        ],
    };
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_list(&self, request: Request<MemberListRequest>) -> RpcResult<MemberListResponse> {
        let call = Call::from_request(&request)?;
        if request.get_ref().linearizable {
            let barrier = self.raft.read_barrier(call.deadline).await;
            barrier.map_err(|err| error::status(err.into()))?;
        }
        let members = self.schemes.convert_peers(self.raft.members());
        Ok(Response::new(MemberListResponse { header: self.header(), members }))
    }

    async fn member_add(&self, request: Request<MemberAddRequest>) -> RpcResult<MemberAddResponse> {
        let deadline = Call::from_request(&request)?.deadline;
        let MemberAddRequest { peer_ur_ls, is_learner } = request.into_inner();
        let address = parse_peer_url(&peer_ur_ls)?;
        if self.raft.members().iter().any(|member| member.peer == address) {
            return Err(PEER_URL_EXISTS.into());
        }
        let candidate = self.discover(&address).await?;
        if self.find_member(candidate.id).is_ok() {
            return Err(MEMBER_EXISTS.into());
        }
        let add = |mut client: AdminStub| {
            let request = candidate.clone();
            async move { client.member_add(request).await }
        };
        let mut members = self.schemes.convert_members(self.admin.call(deadline, add).await.map_err(to_etcd)?.members);
        if !is_learner {
            members = self.promote_when_ready(candidate.id, deadline).await?;
        }
        let member = members.iter().find(|member| member.id == candidate.id).cloned();
        Ok(Response::new(MemberAddResponse { header: self.header(), member, members }))
    }

    async fn member_remove(&self, request: Request<MemberRemoveRequest>) -> RpcResult<MemberRemoveResponse> {
        let deadline = Call::from_request(&request)?.deadline;
        let id = request.get_ref().id;
        let request = admin::MemberRemoveRequest { id, force: false };
        let rpc = |mut client: AdminStub| async move { client.member_remove(request).await };
        let response = self.admin.call(deadline, rpc).await.map_err(to_etcd)?;
        Ok(Response::new(MemberRemoveResponse {
            header: self.header(),
            members: self.schemes.convert_members(response.members),
        }))
    }

    async fn member_promote(&self, request: Request<MemberPromoteRequest>) -> RpcResult<MemberPromoteResponse> {
        let deadline = Call::from_request(&request)?.deadline;
        let id = request.get_ref().id;
        if self.find_member(id)?.voter {
            return Err(MEMBER_NOT_LEARNER.into());
        }
        let members = self.promote(id, deadline).await.map_err(to_etcd)?;
        Ok(Response::new(MemberPromoteResponse { header: self.header(), members }))
    }

    /// Accepts only the current address. A node reports changes of its addresses itself.
    async fn member_update(&self, request: Request<MemberUpdateRequest>) -> RpcResult<MemberUpdateResponse> {
        let request = request.into_inner();
        let member = self.find_member(request.id)?;
        if parse_peer_url(&request.peer_ur_ls)? != member.peer {
            return Err(Status::failed_precondition(
                "etcdserver: a member's addresses are part of its configuration; change them there and restart it",
            ));
        }
        let members = self.schemes.convert_peers(self.raft.members());
        Ok(Response::new(MemberUpdateResponse { header: self.header(), members }))
    }
}

/// Returns the address in the only URL, which must have the form `http[s]://host:port`.
fn parse_peer_url(urls: &[String]) -> Result<String, Status> {
    let [url] = urls else { return Err(MEMBER_BAD_URLS.into()) };
    let authority = url.strip_prefix("http://").or(url.strip_prefix("https://"));
    let authority = authority.ok_or(MEMBER_BAD_URLS)?.trim_end_matches('/');
    let parsed = authority.parse::<http::uri::Authority>().map_err(|_| MEMBER_BAD_URLS)?;
    match parsed.port_u16() {
        Some(_) if !parsed.host().is_empty() && !authority.contains('@') => Ok(authority.to_owned()),
        _ => Err(MEMBER_BAD_URLS.into()),
    }
}

/// The schemes of member URLs, from which etcd clients decide whether to use TLS.
#[derive(Clone, Copy)]
struct UrlSchemes {
    peer: &'static str,
    client: &'static str,
}

impl UrlSchemes {
    fn new(tls: &TlsConfig) -> Self {
        let scheme = |kind| if tls.link_settings(kind).mode == TlsMode::Require { "https" } else { "http" };
        UrlSchemes { peer: scheme(LinkKind::Peer), client: scheme(LinkKind::Client) }
    }

    fn to_member(self, id: u64, voter: bool, peer: &str, client: &str) -> Member {
        Member {
            id,
            name: format!("node-{id}"),
            peer_ur_ls: vec![format!("{}://{peer}", self.peer)],
            client_ur_ls: vec![format!("{}://{client}", self.client)],
            is_learner: !voter,
        }
    }

    fn convert_peers(self, peers: Vec<ClusterMember>) -> Vec<Member> {
        peers.iter().map(|peer| self.to_member(peer.id, peer.voter, &peer.peer, &peer.client)).collect()
    }

    fn convert_members(self, members: Vec<admin::Member>) -> Vec<Member> {
        let member = |member: admin::Member| {
            let address = member.address.clone().unwrap_or_default();
            self.to_member(member.id, member.role() == admin::Role::Voter, &address.peer, &address.client)
        };
        members.into_iter().map(member).collect()
    }
}
