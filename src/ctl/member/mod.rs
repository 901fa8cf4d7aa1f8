//! `roostctl member list|add|promote|remove|replace`.

mod replace;

use std::str::FromStr;

use clap::{Args, Subcommand};
use serde::Serialize;

use self::replace::replace;
use super::Context;
use super::confirm::confirm;
use super::connect::Endpoint;
use super::exit::Failure;
use super::output::{Report, facts, note, or_dash};
use super::view::{MemberView, member_table, views};
use roost_core::config::HostPort;
use roost_core::pb::admin::{
    Address, Member, MemberAddRequest, MemberChangeResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberRemoveRequest, MemberReplaceRequest, Role,
};

const LIST_JSON: &str = "\
JSON: {\"term\", \"leader\": id or null, \"members\": [{\"id\", \"name\", \"role\": voter|learner,
       \"address\": {\"peer\", \"client\", \"internal\"}, \"incarnation\", \"matched_index\", \"lag_entries\"}]}
Only the leader returns matched_index and lag_entries; other nodes return null.";
const CHANGE_JSON: &str = "JSON: {\"index\": log index of the change, \"members\": [as member list]}";
const REPLACE_JSON: &str = "\
Adds the new member as a learner, waits until it has caught up, swaps the voters in one step and removes the old member.
If the command is interrupted, repeat it to continue. --timeout limits the time without progress, not the whole
operation. Progress goes to stderr. JSON: as member list, when done";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the members
    #[command(after_help = LIST_JSON)]
    List,
    /// Add a started, empty node as a learner: it receives the log but does not vote
    #[command(after_help = CHANGE_JSON)]
    Add(AddArgs),
    /// Make a caught-up learner a voter
    #[command(after_help = CHANGE_JSON)]
    Promote {
        #[arg(value_name = "NODE_ID")]
        id: u64,
        #[command(flatten)]
        force: Force,
    },
    /// Remove a member for good
    #[command(after_help = CHANGE_JSON)]
    Remove {
        #[arg(value_name = "NODE_ID")]
        id: u64,
        #[command(flatten)]
        force: Force,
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
        force: Force,
    },
}

#[derive(Args, Clone, Copy, Debug)]
pub struct Force {
    /// Proceed even if no majority of the voters would answer: writes are then rejected until more of them return
    #[arg(long)]
    force: bool,
}

/// The node to add: its peer address alone, or its id and all addresses.
#[derive(Args, Debug)]
pub struct AddArgs {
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
    At(HostPort),
}

impl FromStr for NewNode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().parse() {
            Ok(0) => Err("node ids begin at 1".to_owned()),
            Ok(id) => Ok(NewNode::Id(id)),
            Err(_) => HostPort::of_peer(text).map(NewNode::At),
        }
    }
}

impl AddArgs {
    fn to_wire(&self) -> Result<MemberAddRequest, Failure> {
        let (id, address) = match (&self.node, self.peer.clone(), self.client.clone(), self.internal.clone()) {
            (NewNode::At(peer), None, ..) => (0, Address { peer: peer.to_string(), ..Address::default() }),
            (NewNode::Id(id), Some(peer), Some(client), Some(internal)) => {
                (*id, AddressArgs { peer, client, internal }.to_wire())
            }
            _ => return Err(Failure::Usage("give a host alone, or an id with --peer, --client and --internal".into())),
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
    fn to_wire(&self) -> Address {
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
        let (mut id, mut peer, mut client, mut internal) = (None, None, None, None);
        for part in text.trim().trim_end_matches(',').split(',') {
            let (key, value) = part.split_once('=').ok_or_else(|| format!("'{part}' is not key=value"))?;
            let address = || value.parse::<Endpoint>();
            let repeated = match key.trim().to_ascii_lowercase().as_str() {
                "id" => {
                    let number: u64 = value.trim().parse().map_err(|_| format!("'{value}' is not a node id"))?;
                    id.replace(number).is_some()
                }
                "peer" => peer.replace(address()?).is_some(),
                "client" => client.replace(address()?).is_some(),
                "internal" => internal.replace(address()?).is_some(),
                other => return Err(format!("unknown key '{other}': use id, peer, client, internal")),
            };
            if repeated {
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

    /// Converts the member to a first voter on the wire.
    pub fn to_voter(&self) -> Member {
        Member { id: self.id, role: Role::Voter.into(), address: Some(self.to_address()), ..Default::default() }
    }

    /// Converts the member to an entry of the replicated membership.
    pub fn to_entry(&self) -> (u64, roost_raft::types::Member) {
        let Address { peer, client, internal } = self.to_address();
        (self.id, roost_raft::types::Member { peer, client, internal })
    }
}

/// Rejects members that share an id or a peer address, which is a typing error.
pub fn check_distinct(members: &[MemberArg]) -> Result<(), Failure> {
    for (at, member) in members.iter().enumerate() {
        for other in members.iter().skip(at + 1) {
            if member.id == other.id {
                return Err(Failure::Usage(format!("member {} is given twice", member.id)));
            }
            if member.peer == other.peer {
                return Err(Failure::Usage(format!("members {} and {} share {}", member.id, other.id, member.peer)));
            }
        }
    }
    Ok(())
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List => list(context).await,
        Command::Add(node) => add(context, node.to_wire()?).await,
        Command::Promote { id, force: Force { force } } => promote(context, MemberPromoteRequest { id, force }).await,
        Command::Remove { id, force: Force { force } } => remove(context, MemberRemoveRequest { id, force }).await,
        Command::Replace { old_id, new_id, address, force: Force { force } } => {
            let new_address = Some(address.to_wire());
            replace(context, MemberReplaceRequest { old_id, new_id, new_address, force }).await
        }
    }
}

async fn list(context: &Context) -> Result<(), Failure> {
    context.output.print(&Members::from(ask(context).await?))
}

pub async fn ask(context: &Context) -> Result<MemberListResponse, Failure> {
    let session = context.dialer.any().await?;
    session.call(MemberListRequest {}, async |mut client, it| client.member_list(it).await).await
}

async fn add(context: &Context, request: MemberAddRequest) -> Result<(), Failure> {
    let advice = match request.id {
        0 => {
            "a node with cluster.join votes once it has caught up; for another, run: roostctl member promote ID".into()
        }
        id => format!("node {id} is a learner; once it has caught up, run: roostctl member promote {id}"),
    };
    let rpc = context.dialer.on_leader(request, async |mut client, it| client.member_add(it).await);
    let change = Change::from(rpc.await?);
    note(&advice);
    context.output.print(&change)
}

async fn promote(context: &Context, request: MemberPromoteRequest) -> Result<(), Failure> {
    let rpc = context.dialer.on_leader(request, async |mut client, it| client.member_promote(it).await);
    let change = Change::from(rpc.await?);
    context.output.print(&change)
}

async fn remove(context: &Context, request: MemberRemoveRequest) -> Result<(), Failure> {
    confirm(context.yes, &format!("Remove member {} for good? Its id can never be used again.", request.id))?;
    let rpc = context.dialer.on_leader(request, async |mut client, it| client.member_remove(it).await);
    let change = Change::from(rpc.await?);
    context.output.print(&change)
}

#[derive(Debug, Serialize)]
pub struct Members {
    term: u64,
    leader: Option<u64>,
    members: Vec<MemberView>,
}

impl From<MemberListResponse> for Members {
    fn from(list: MemberListResponse) -> Self {
        Members { term: list.term, leader: list.leader, members: views(list.members) }
    }
}

impl Report for Members {
    fn table(&self) -> String {
        let summary = facts(&[("leader", or_dash(self.leader)), ("term", self.term.to_string())]);
        format!("{summary}\n\n{}", member_table(&self.members))
    }
}

#[derive(Debug, Serialize)]
struct Change {
    index: u64,
    members: Vec<MemberView>,
}

impl From<MemberChangeResponse> for Change {
    fn from(change: MemberChangeResponse) -> Self {
        Change { index: change.index, members: views(change.members) }
    }
}

impl Report for Change {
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
        for (text, complaint) in [
            ("id=4,peer=a:1,client=a:2", "'internal=' is missing"),
            ("id=0,peer=a:1,client=a:2,internal=a:3", "'id=' is missing"),
            ("id=4,id=5,peer=a:1,client=a:2,internal=a:3", "'id' is given twice"),
            ("id=4,port=a:1", "unknown key 'port'"),
            ("id=4,peer=a", "'a' is not HOST:PORT"),
            ("4", "'4' is not key=value"),
            ("", "'' is not key=value"),
        ] {
            let error = text.parse::<MemberArg>().unwrap_err();
            assert!(error.contains(complaint), "{text}: {error}");
        }
    }

    #[test]
    fn members_are_distinct() {
        let member = |text: &str| text.parse::<MemberArg>().unwrap();
        let one = member("id=1,peer=a:1,client=a:2,internal=a:3");
        let twin = member("id=1,peer=b:1,client=b:2,internal=b:3");
        let squatter = member("id=2,peer=a:1,client=b:2,internal=b:3");
        assert!(check_distinct(std::slice::from_ref(&one)).is_ok());
        assert_eq!(check_distinct(&[one.clone(), twin]).unwrap_err().exit_code(), 2);
        assert!(check_distinct(&[one, squatter]).unwrap_err().to_string().contains("share a:1"));
    }

    #[test]
    fn members_as_table_and_json() {
        let address = Address { peer: "p:1".into(), client: "c:1".into(), internal: "i:1".into() };
        let voter = Member { id: 1, role: Role::Voter.into(), address: Some(address), ..Default::default() };
        let learner = Member { id: 4, role: Role::Learner.into(), lag_entries: Some(120), ..Default::default() };
        let list = Members::from(MemberListResponse { members: vec![voter, learner], term: 3, leader: Some(1) });
        let text = list.table();
        assert!(text.starts_with("leader: 1\nterm:   3\n\nID  ROLE     PEER  CLIENT  INTERNAL  LAG  NAME\n"), "{text}");
        assert!(text.contains("\n4   learner                          120"), "{text}");
        let json = serde_json::to_value(&list).unwrap();
        assert_eq!(json["members"][1]["role"], "learner");
        assert_eq!(json["members"][0]["lag_entries"], serde_json::Value::Null);
    }
}
