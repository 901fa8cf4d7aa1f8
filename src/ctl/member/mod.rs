//! `roostctl member list|add|promote|remove|replace`: manages the Raft membership.

mod replace;

use std::str::FromStr;

use clap::{Args, Subcommand};
use roost_config::HostPort;
use roost_state_machine::pb::admin::{
    Address, Member, MemberAddRequest, MemberChangeResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberRemoveRequest, MemberReplaceRequest, Role,
};
use serde::Serialize;

use self::replace::replace;
use super::confirm::confirm;
use super::connect::Endpoint;
use super::context::Context;
use super::exit::CtlError;
use super::output::{Report, format_pairs, note, or_dash};
use super::view::{MemberView, member_table, to_views};

const LIST_JSON: &str = "\
JSON: {\"term\", \"leader\": id or null, \"members\": [{\"id\", \"name\", \"role\": voter|learner,
       \"address\": {\"peer\", \"client\", \"internal\"}, \"incarnation\", \"matched_index\", \"lag_entries\"}]}
Only the leader returns matched_index and lag_entries; other nodes return null.";
const CHANGE_JSON: &str = "JSON: {\"index\": Raft log index of the change, \"members\": [as member list]}";
const REPLACE_JSON: &str = "\
Adds the new member as a learner, waits until it has caught up, swaps the voters in one step and removes the old member.
If the command is interrupted, repeat it to continue. --timeout limits the time without progress, not the whole
operation. Progress goes to stderr. JSON: as member list, when done";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the members
    #[command(after_help = LIST_JSON)]
    List,
    /// Add a started, empty node as a learner: it receives the Raft log but does not vote
    #[command(after_help = CHANGE_JSON)]
    Add(AddMemberArgs),
    /// Make a caught-up learner a voter
    #[command(after_help = CHANGE_JSON)]
    Promote {
        #[arg(value_name = "NODE_ID")]
        id: u64,
        #[command(flatten)]
        force: ForceArg,
    },
    /// Remove a member permanently
    #[command(after_help = CHANGE_JSON)]
    Remove {
        #[arg(value_name = "NODE_ID")]
        id: u64,
        #[command(flatten)]
        force: ForceArg,
    },
    /// Replace a member with a new node, in one resumable operation
    #[command(after_help = REPLACE_JSON)]
    Replace {
        /// The member to remove
        #[arg(value_name = "OLD_ID")]
        old_id: u64,
        /// The new node, with an id that was never used in this cluster
        #[arg(value_name = "NEW_ID", value_parser = clap::value_parser!(u64).range(1..))]
        new_id: u64,
        #[command(flatten)]
        address: AddressArgs,
        #[command(flatten)]
        force: ForceArg,
    },
}

#[derive(Args, Clone, Copy, Debug)]
pub struct ForceArg {
    /// Proceed even if no majority of the voters would answer: writes are then rejected until more of them return
    #[arg(long)]
    force: bool,
}

/// The node to add: its peer address alone, or its id and all addresses.
#[derive(Args, Debug)]
pub struct AddMemberArgs {
    /// The node's peer address, at which it is asked for the rest. With the three addresses: its node.id
    #[arg(value_name = "HOST[:PORT]|NODE_ID")]
    node: NewNode,
    /// Peer address, for Raft
    #[arg(long, value_name = "HOST:PORT", requires_all = ["client", "internal"])]
    peer: Option<Endpoint>,
    /// Client address, for MilvusService
    #[arg(long, value_name = "HOST:PORT", requires = "peer")]
    client: Option<Endpoint>,
    /// Internal address, for RootCoord and this tool
    #[arg(long, value_name = "HOST:PORT", requires = "peer")]
    internal: Option<Endpoint>,
}

#[derive(Clone, Debug)]
enum NewNode {
    Id(u64),
    PeerAddress(HostPort),
}

impl FromStr for NewNode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().parse() {
            Ok(0) => Err("node ids begin at 1".to_owned()),
            Ok(id) => Ok(NewNode::Id(id)),
            Err(_) => HostPort::parse_peer(text).map(NewNode::PeerAddress),
        }
    }
}

impl AddMemberArgs {
    fn to_proto(&self) -> Result<MemberAddRequest, CtlError> {
        let (id, address) = match (&self.node, self.peer.clone(), self.client.clone(), self.internal.clone()) {
            (NewNode::PeerAddress(peer), None, ..) => (0, Address { peer: peer.to_string(), ..Address::default() }),
            (NewNode::Id(id), Some(peer), Some(client), Some(internal)) => {
                (*id, AddressArgs { peer, client, internal }.to_proto())
            }
            _ => {
                return Err(CtlError::Usage("give a host alone, or an id with --peer, --client and --internal".into()));
            }
        };
        Ok(MemberAddRequest { id, address: Some(address) })
    }
}

/// The addresses of a new member.
#[derive(Args, Clone, Debug)]
pub struct AddressArgs {
    /// Peer address, for Raft
    #[arg(long, value_name = "HOST:PORT")]
    peer: Endpoint,
    /// Client address, for MilvusService
    #[arg(long, value_name = "HOST:PORT")]
    client: Endpoint,
    /// Internal address, for RootCoord and this tool
    #[arg(long, value_name = "HOST:PORT")]
    internal: Endpoint,
}

impl AddressArgs {
    fn to_proto(&self) -> Address {
        Address { peer: self.peer.to_string(), client: self.client.to_string(), internal: self.internal.to_string() }
    }
}

/// A member as `id=N,peer=H:P,client=H:P,internal=H:P`, in any order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberArg {
    pub id: u64,
    pub peer: Endpoint,
    pub client: Endpoint,
    pub internal: Endpoint,
}

impl FromStr for MemberArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut id = None;
        let mut peer = None;
        let mut client = None;
        let mut internal = None;
        for part in text.trim().trim_end_matches(',').split(',') {
            let (key, value) = part.split_once('=').ok_or_else(|| format!("'{part}' is not key=value"))?;
            let address = || value.parse::<Endpoint>();
            let is_duplicate = match key.trim().to_ascii_lowercase().as_str() {
                "id" => {
                    let number: u64 = value.trim().parse().map_err(|_| format!("'{value}' is not a node id"))?;
                    id.replace(number).is_some()
                }
                "peer" => peer.replace(address()?).is_some(),
                "client" => client.replace(address()?).is_some(),
                "internal" => internal.replace(address()?).is_some(),
                other => return Err(format!("unknown key '{other}': use id, peer, client, internal")),
            };
            if is_duplicate {
                return Err(format!("'{key}' is given twice"));
            }
        }
        let missing = |key: &str| format!("'{key}=' is missing");
        let id = id.filter(|id| *id > 0).ok_or_else(|| missing("id"))?;
        Ok(MemberArg {
            id,
            peer: peer.ok_or_else(|| missing("peer"))?,
            client: client.ok_or_else(|| missing("client"))?,
            internal: internal.ok_or_else(|| missing("internal"))?,
        })
    }
}

impl MemberArg {
    fn to_address(&self) -> Address {
        Address { peer: self.peer.to_string(), client: self.client.to_string(), internal: self.internal.to_string() }
    }

    pub fn to_voter(&self) -> Member {
        Member { id: self.id, role: Role::Voter.into(), address: Some(self.to_address()), ..Default::default() }
    }

    pub fn to_entry(&self) -> (u64, roost_raft::types::Member) {
        let Address { peer, client, internal } = self.to_address();
        (self.id, roost_raft::types::Member { peer, client, internal })
    }
}

/// Rejects members that share an id or a peer address, which indicates a typo.
pub fn check_distinct(members: &[MemberArg]) -> Result<(), CtlError> {
    for (index, member) in members.iter().enumerate() {
        for other in members.iter().skip(index + 1) {
            if member.id == other.id {
                return Err(CtlError::Usage(format!("member {} is given twice", member.id)));
            }
            if member.peer == other.peer {
                return Err(CtlError::Usage(format!("members {} and {} share {}", member.id, other.id, member.peer)));
            }
        }
    }
    Ok(())
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List => list(ctx).await,
        Command::Add(node) => add(ctx, node.to_proto()?).await,
        Command::Promote { id, force: ForceArg { force } } => promote(ctx, MemberPromoteRequest { id, force }).await,
        Command::Remove { id, force: ForceArg { force } } => remove(ctx, MemberRemoveRequest { id, force }).await,
        Command::Replace { old_id, new_id, address, force: ForceArg { force } } => {
            let new_address = Some(address.to_proto());
            replace(ctx, MemberReplaceRequest { old_id, new_id, new_address, force }).await
        }
    }
}

async fn list(ctx: &Context) -> Result<(), CtlError> {
    ctx.output.print(&MemberList::from(fetch_members(ctx).await?))
}

pub async fn fetch_members(ctx: &Context) -> Result<MemberListResponse, CtlError> {
    let session = ctx.dialer.any_node().await?;
    session.call_admin(MemberListRequest {}, async |mut client, req| client.member_list(req).await).await
}

async fn add(ctx: &Context, request: MemberAddRequest) -> Result<(), CtlError> {
    let advice = match request.id {
        0 => {
            "a node with cluster.join votes once it has caught up; for another, run: roostctl member promote ID".into()
        }
        id => format!("node {id} is a learner; once it has caught up, run: roostctl member promote {id}"),
    };
    let rpc = ctx.dialer.call_leader(request, async |mut client, req| client.member_add(req).await);
    let change = MembershipChange::from(rpc.await?);
    note(&advice);
    ctx.output.print(&change)
}

async fn promote(ctx: &Context, request: MemberPromoteRequest) -> Result<(), CtlError> {
    let rpc = ctx.dialer.call_leader(request, async |mut client, req| client.member_promote(req).await);
    let change = MembershipChange::from(rpc.await?);
    ctx.output.print(&change)
}

async fn remove(ctx: &Context, request: MemberRemoveRequest) -> Result<(), CtlError> {
    confirm(ctx.yes, &format!("Remove member {} permanently? Its id can never be used again.", request.id))?;
    let rpc = ctx.dialer.call_leader(request, async |mut client, req| client.member_remove(req).await);
    let change = MembershipChange::from(rpc.await?);
    ctx.output.print(&change)
}

#[derive(Debug, Serialize)]
pub struct MemberList {
    term: u64,
    leader: Option<u64>,
    members: Vec<MemberView>,
}

impl From<MemberListResponse> for MemberList {
    fn from(list: MemberListResponse) -> Self {
        MemberList { term: list.term, leader: list.leader, members: to_views(list.members) }
    }
}

impl Report for MemberList {
    fn table(&self) -> String {
        let summary = format_pairs(&[("leader", or_dash(self.leader)), ("term", self.term.to_string())]);
        format!("{summary}\n\n{}", member_table(&self.members))
    }
}

#[derive(Debug, Serialize)]
struct MembershipChange {
    index: u64,
    members: Vec<MemberView>,
}

impl From<MemberChangeResponse> for MembershipChange {
    fn from(change: MemberChangeResponse) -> Self {
        MembershipChange { index: change.index, members: to_views(change.members) }
    }
}

impl Report for MembershipChange {
    fn table(&self) -> String {
        format!("committed at {}\n\n{}", self.index, member_table(&self.members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_read_in_any_order() {
        let member: MemberArg = "peer=a:1,id=4,internal=a:3,client=a:2".parse().unwrap();
        assert_eq!((member.id, member.peer.to_string()), (4, "a:1".to_owned()));
        assert_eq!(member.to_voter().address.unwrap().internal, "a:3");
    }

    #[test]
    fn an_invalid_member_is_refused_with_its_mistake() {
        for (text, expected) in [
            ("id=4,peer=a:1,client=a:2", "'internal=' is missing"),
            ("id=0,peer=a:1,client=a:2,internal=a:3", "'id=' is missing"),
            ("id=4,id=5,peer=a:1,client=a:2,internal=a:3", "'id' is given twice"),
            ("id=4,port=a:1", "unknown key 'port'"),
            ("id=4,peer=a", "'a' is not HOST:PORT"),
            ("4", "'4' is not key=value"),
            ("", "'' is not key=value"),
        ] {
            let error = text.parse::<MemberArg>().unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn members_are_distinct() {
        let member = |text: &str| text.parse::<MemberArg>().unwrap();
        let first = member("id=1,peer=a:1,client=a:2,internal=a:3");
        let same_id = member("id=1,peer=b:1,client=b:2,internal=b:3");
        let same_peer = member("id=2,peer=a:1,client=b:2,internal=b:3");
        assert!(check_distinct(std::slice::from_ref(&first)).is_ok());
        assert_eq!(check_distinct(&[first.clone(), same_id]).unwrap_err().exit_code(), 2);
        assert!(check_distinct(&[first, same_peer]).unwrap_err().to_string().contains("share a:1"));
    }

    #[test]
    fn members_as_table_and_json() {
        let address = Address { peer: "p:1".into(), client: "c:1".into(), internal: "i:1".into() };
        let voter = Member { id: 1, role: Role::Voter.into(), address: Some(address), ..Default::default() };
        let learner = Member { id: 4, role: Role::Learner.into(), lag_entries: Some(120), ..Default::default() };
        let list = MemberList::from(MemberListResponse { members: vec![voter, learner], term: 3, leader: Some(1) });
        let text = list.table();
        assert!(text.starts_with("leader: 1\nterm:   3\n\nID  ROLE     PEER  CLIENT  INTERNAL  LAG  NAME\n"), "{text}");
        assert!(text.contains("\n4   learner                          120"), "{text}");
        let json = serde_json::to_value(&list).unwrap();
        assert_eq!(json["members"][1]["role"], "learner");
        assert_eq!(json["members"][0]["lag_entries"], serde_json::Value::Null);
    }
}
