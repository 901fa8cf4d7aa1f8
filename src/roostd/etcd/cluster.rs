//! The Cluster service. etcd's members are Roost's, and a member's id is its node id. A new node must run before it is
//! added, because its id is read from it. Every member accepts changes and passes them to the leader's operator API.

use std::sync::Arc;
use std::time::Instant;

use roost_core::admin::AskMember;
use roost_core::cluster::call::Call;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::cluster::peers::MemberAddress;
use roost_core::cluster::replica::{Peer, Replica};
use roost_core::config::{LinkKind, Tls, TlsMode};
use roost_core::limits;
use roost_core::pb::admin;
use roost_core::pb::etcd::api::cluster_server::Cluster;
use roost_core::pb::etcd::api::*;
use tonic::{Request, Response, Status};

use super::Headers;
use super::error::{self, MEMBER_BAD_URLS, MEMBER_EXISTS, MEMBER_NOT_FOUND, MEMBER_NOT_LEARNER, PEER_URL_EXISTS};
use super::operator::{Client, Operator, as_etcd, lagging};

type Answer<T> = Result<Response<T>, Status>;

/// Implements etcd's Cluster service.
#[derive(Clone)]
pub struct ClusterService {
    replica: Arc<dyn Replica>,
    headers: Headers,
    operator: Operator,
    others: Arc<dyn AskMember>,
    schemes: Schemes,
}

impl ClusterService {
    pub fn new(
        replica: Arc<dyn Replica>,
        headers: Headers,
        operator: Operator,
        others: Arc<dyn AskMember>,
        tls: &Tls,
    ) -> Self {
        ClusterService { replica, headers, operator, others, schemes: Schemes::of(tls) }
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(self.headers.stamp(0))
    }

    fn known(&self, id: u64) -> Result<Peer, Status> {
        let found = self.replica.members().into_iter().find(|member| member.id == id);
        found.ok_or_else(|| MEMBER_NOT_FOUND.status())
    }

    /// Returns the id and the addresses of the node that answers at this peer address.
    async fn discover(&self, address: &str) -> Result<admin::MemberAddRequest, Status> {
        let unknown = |why: String| {
            let advice = "start the new node first (without cluster.initial_members), because its id is read from it";
            Status::failed_precondition(format!("etcdserver: no node answers at http://{address}: {why}; {advice}"))
        };
        let status = self.others.status(MemberAddress::Peer(address)).await.map_err(unknown)?;
        let cluster = self.replica.cluster_id();
        if !status.cluster_id.is_empty() && status.cluster_id != cluster {
            let (node, other) = (status.node_id, &status.cluster_id);
            return Err(Status::failed_precondition(format!(
                "etcdserver: node {node} at http://{address} belongs to another cluster ({other}); wipe its data first"
            )));
        }
        Ok(admin::MemberAddRequest { id: status.node_id, address: status.address })
    }

    async fn promote(&self, id: u64, deadline: Instant) -> Result<Vec<Member>, Status> {
        let request = admin::MemberPromoteRequest { id, force: false };
        let rpc = |mut client: Client| async move { client.member_promote(request).await };
        self.operator.ask(deadline, rpc).await.map(|done| self.schemes.members(done.members))
    }

    /// Promotes a learner once it has caught up. Every voter begins as a learner.
    async fn promote_when_ready(&self, id: u64, deadline: Instant) -> Result<Vec<Member>, Status> {
        loop {
            match self.promote(id, deadline).await {
                Err(status) if lagging(&status) && Instant::now() + limits::REPLACE_POLL < deadline => {
                    tokio::time::sleep(limits::REPLACE_POLL).await;
                }
                Err(status) if lagging(&status) => {
                    return Err(Status::unavailable(format!(
                        "etcdserver: member {id} was added as a learner and has not caught up yet; promote it later"
                    )));
                }
                outcome => return outcome.map_err(as_etcd),
            }
        }
    }
}

impl ClusterService {
    pub const METHODS: MethodTable = MethodTable {
        service: "etcdserverpb.Cluster",
        api: Api::Etcd,
        rows: &[
            Row::here("MemberAdd"),
            Row::here("MemberRemove"),
            Row::here("MemberUpdate"),
            Row::here("MemberList").unaudited().for_milvus(),
            Row::here("MemberPromote"),
        ],
    };
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_list(&self, request: Request<MemberListRequest>) -> Answer<MemberListResponse> {
        let call = Call::of(&request)?;
        if request.get_ref().linearizable {
            let barrier = self.replica.read_barrier(call.deadline).await;
            barrier.map_err(|failed| error::status(failed.into()))?;
        }
        let members = self.schemes.peers(self.replica.members());
        Ok(Response::new(MemberListResponse { header: self.header(), members }))
    }

    async fn member_add(&self, request: Request<MemberAddRequest>) -> Answer<MemberAddResponse> {
        let deadline = Call::of(&request)?.deadline;
        let MemberAddRequest { peer_ur_ls, is_learner } = request.into_inner();
        let address = address_of(&peer_ur_ls)?;
        if self.replica.members().iter().any(|member| member.peer == address) {
            return Err(PEER_URL_EXISTS.into());
        }
        let new = self.discover(&address).await?;
        if self.known(new.id).is_ok() {
            return Err(MEMBER_EXISTS.into());
        }
        let add = |mut client: Client| {
            let request = new.clone();
            async move { client.member_add(request).await }
        };
        let mut members = self.schemes.members(self.operator.ask(deadline, add).await.map_err(as_etcd)?.members);
        if !is_learner {
            members = self.promote_when_ready(new.id, deadline).await?;
        }
        let member = members.iter().find(|member| member.id == new.id).cloned();
        Ok(Response::new(MemberAddResponse { header: self.header(), member, members }))
    }

    async fn member_remove(&self, request: Request<MemberRemoveRequest>) -> Answer<MemberRemoveResponse> {
        let (deadline, id) = (Call::of(&request)?.deadline, request.get_ref().id);
        let request = admin::MemberRemoveRequest { id, force: false };
        let rpc = |mut client: Client| async move { client.member_remove(request).await };
        let done = self.operator.ask(deadline, rpc).await.map_err(as_etcd)?;
        Ok(Response::new(MemberRemoveResponse { header: self.header(), members: self.schemes.members(done.members) }))
    }

    async fn member_promote(&self, request: Request<MemberPromoteRequest>) -> Answer<MemberPromoteResponse> {
        let (deadline, id) = (Call::of(&request)?.deadline, request.get_ref().id);
        if self.known(id)?.voter {
            return Err(MEMBER_NOT_LEARNER.into());
        }
        let members = self.promote(id, deadline).await.map_err(as_etcd)?;
        Ok(Response::new(MemberPromoteResponse { header: self.header(), members }))
    }

    /// Accepts only the current address. A node reports changes of its addresses itself.
    async fn member_update(&self, request: Request<MemberUpdateRequest>) -> Answer<MemberUpdateResponse> {
        let request = request.into_inner();
        let known = self.known(request.id)?;
        if address_of(&request.peer_ur_ls)? != known.peer {
            return Err(Status::failed_precondition(
                "etcdserver: a member's addresses are part of its configuration; change them there and restart it",
            ));
        }
        let members = self.schemes.peers(self.replica.members());
        Ok(Response::new(MemberUpdateResponse { header: self.header(), members }))
    }
}

/// Returns the address in the only URL, which must have the form `http[s]://host:port`.
fn address_of(urls: &[String]) -> Result<String, Status> {
    let [url] = urls else { return Err(MEMBER_BAD_URLS.into()) };
    let authority = url.strip_prefix("http://").or(url.strip_prefix("https://"));
    let authority = authority.ok_or(MEMBER_BAD_URLS)?.trim_end_matches('/');
    let parsed = authority.parse::<http::uri::Authority>().map_err(|_| MEMBER_BAD_URLS)?;
    match parsed.port_u16() {
        Some(_) if !parsed.host().is_empty() && !authority.contains('@') => Ok(authority.to_owned()),
        _ => Err(MEMBER_BAD_URLS.into()),
    }
}

/// The schemes of members' URLs. etcd's clients choose by them whether to use TLS.
#[derive(Clone, Copy)]
struct Schemes {
    peer: &'static str,
    client: &'static str,
}

impl Schemes {
    fn of(tls: &Tls) -> Self {
        let scheme = |kind| if tls.of(kind).mode == TlsMode::Require { "https" } else { "http" };
        Schemes { peer: scheme(LinkKind::Peer), client: scheme(LinkKind::Client) }
    }

    fn described(self, id: u64, voter: bool, peer: &str, client: &str) -> Member {
        Member {
            id,
            name: format!("node-{id}"),
            peer_ur_ls: vec![format!("{}://{peer}", self.peer)],
            client_ur_ls: vec![format!("{}://{client}", self.client)],
            is_learner: !voter,
        }
    }

    fn peers(self, peers: Vec<Peer>) -> Vec<Member> {
        peers.iter().map(|peer| self.described(peer.id, peer.voter, &peer.peer, &peer.client)).collect()
    }

    fn members(self, members: Vec<admin::Member>) -> Vec<Member> {
        let member = |member: admin::Member| {
            let address = member.address.clone().unwrap_or_default();
            self.described(member.id, member.role() == admin::Role::Voter, &address.peer, &address.client)
        };
        members.into_iter().map(member).collect()
    }
}
