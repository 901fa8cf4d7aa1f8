//! `roostctl channel`: manages the assignment of pchannels to streaming nodes. A term is a pchannel's, not Raft's.

mod plan;

use clap::Subcommand;
use roost_state_machine::pb::roost_streaming::streaming_client::StreamingClient;
use roost_state_machine::pb::roost_streaming::{
    BalanceRequest, Channel, DescribeChannelRequest, DescribeChannelResponse, ListChannelsRequest, MoveChannelRequest,
    PlanRequest, Term,
};
use serde::Serialize;
use tokio::time::sleep;

use self::plan::PlanView;
use super::context::Context;
use super::data::{non_empty, non_zero};
use super::exit::CtlError;
use super::limits;
use super::output::{DoneReport, Report, format_pairs, or_dash, table};
use super::session::{AuthChannel, CtlSession};

const LIST_JSON: &str = "JSON: {\"channels\": [{\"name\", \"state\", \"term\", \"node\", \"address\", \
    \"access_mode\", \"vchannels\", \"pinned\", \"last_assigned_ms\", \"changed_ms\", \"removing\", \"waits_for\"}], \
    \"version\", \"control_channel\", \"allow_rebalance\"}; node, pinned: a server id or null";
const DESCRIBE_JSON: &str = "JSON: one of the channels of `channel list`";
const HISTORY_JSON: &str = "JSON: {\"terms\": [{\"term\", \"node\", \"address\", \"ordered_ms\", \"assigned_ms\"}]}; \
    assigned_ms: null if the node never took the channel";
const PLAN_JSON: &str = "JSON: {\"policy\", \"moves\": [{\"channel\", \"from\", \"to\", \"reason\", \"veto\"}], \
    \"cost_before\", \"cost_after\", \"unplaced\": [name], \"no_rebalance\", \"notes\": [text], \
    \"nodes\": [{\"node\", \"weight\", \"load\", \"frozen\", \"draining\", \"suspicion\", \
    \"channels_before\", \"channels_after\", \"vchannels_before\", \"vchannels_after\"}]}";
const DONE_JSON: &str = "JSON: {\"kind\": \"channel\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the physical channels and the streaming nodes that own them
    #[command(after_help = LIST_JSON)]
    List,
    /// Show one channel
    #[command(after_help = DESCRIBE_JSON)]
    Describe { channel: String },
    /// Show all nodes that owned a channel, oldest first
    #[command(after_help = HISTORY_JSON)]
    History { channel: String },
    /// Show what the balancer would do now, without doing it
    #[command(after_help = PLAN_JSON)]
    Plan {
        /// Also show the reason for each move, and the nodes as the policy sees them
        #[arg(long)]
        explain: bool,
        /// Also move channels that were moved recently, as `channel balance` does
        #[arg(long)]
        force: bool,
    },
    /// Balance now, including channels that were moved recently
    #[command(after_help = PLAN_JSON)]
    Balance {
        /// Only trigger a regular run of the balancer, without waiting for its result
        #[arg(long)]
        no_wait: bool,
    },
    /// Pin a channel to a node, or remove the pin
    #[command(after_help = DONE_JSON)]
    Move {
        channel: String,
        /// Server id of a live streaming node
        #[arg(long, required_unless_present = "anywhere")]
        node: Option<i64>,
        /// Remove the pin and let the balancer decide again
        #[arg(long, conflicts_with = "node")]
        anywhere: bool,
        /// Return once the request is accepted, not once the node owns the channel
        #[arg(long)]
        no_wait: bool,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List => list(ctx).await,
        Command::Describe { channel } => {
            let response = describe(&ctx.dialer.any_node().await?, &channel).await?;
            ctx.output.print(&ChannelView::from(response.channel.unwrap_or_default()))
        }
        Command::History { channel } => {
            let response = describe(&ctx.dialer.any_node().await?, &channel).await?;
            ctx.output.print(&TermHistory { terms: response.terms })
        }
        Command::Plan { explain, force } => {
            let session = ctx.dialer.with_leader().await?;
            let request = PlanRequest { force };
            let rpc = session.call(request, async |channel, req| client(channel).plan(req).await);
            ctx.output.print(&PlanView::new(rpc.await?, explain))
        }
        Command::Balance { no_wait } => {
            let session = ctx.dialer.with_leader().await?;
            let request = BalanceRequest { no_wait };
            let rpc = session.call(request, async |channel, req| client(channel).balance(req).await);
            match rpc.await?.plan {
                Some(plan) => ctx.output.print(&PlanView::new(plan, true)),
                None => ctx.output.print(
                    &DoneReport { kind: "channels", name: "all", done: "are looked at" }
                        .with_text("a balancer run over all channels was triggered".to_owned()),
                ),
            }
        }
        Command::Move { channel, node, no_wait, .. } => move_channel(ctx, &channel, node, no_wait).await,
    }
}

pub fn client(channel: AuthChannel) -> StreamingClient<AuthChannel> {
    StreamingClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX)
}

async fn list(ctx: &Context) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let request = ListChannelsRequest {};
    let response = session.call(request, async |channel, req| client(channel).list_channels(req).await).await?;
    ctx.output.print(&Channels {
        channels: response.channels.into_iter().map(ChannelView::from).collect(),
        version: response.version,
        control_channel: response.control_channel,
        allow_rebalance: response.allow_rebalance,
    })
}

async fn describe(session: &CtlSession, channel: &str) -> Result<DescribeChannelResponse, CtlError> {
    let request = DescribeChannelRequest { name: channel.to_owned() };
    session.call(request, async |channel, req| client(channel).describe_channel(req).await).await
}

async fn move_channel(ctx: &Context, channel: &str, node: Option<i64>, no_wait: bool) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let request = MoveChannelRequest { channel: channel.to_owned(), server_id: node.unwrap_or(0) };
    session.call(request, async |channel, req| client(channel).move_channel(req).await).await?;
    let done = match node {
        None => "may be anywhere",
        Some(_) if no_wait => "is ordered to the node",
        Some(node) => {
            while !describe(&session, channel).await?.channel.is_some_and(|info| is_assigned_to(&info, node)) {
                sleep(limits::CTL_RETRY_DELAY).await;
            }
            "is on the node"
        }
    };
    ctx.output.print(&DoneReport { kind: "channel", name: channel, done })
}

fn is_assigned_to(channel: &Channel, node: i64) -> bool {
    channel.state == "assigned" && channel.server_id == node
}

#[derive(Debug, Serialize)]
struct Channels {
    channels: Vec<ChannelView>,
    version: u64,
    control_channel: String,
    allow_rebalance: bool,
}

impl Report for Channels {
    fn table(&self) -> String {
        if self.channels.is_empty() {
            return "no channels: no streaming node has registered yet".to_owned();
        }
        let rows = self.channels.iter().map(|channel| {
            vec![
                channel.name.clone(),
                channel.state.clone(),
                channel.term.to_string(),
                or_dash(channel.node),
                channel.address.clone(),
                channel.vchannels.to_string(),
                or_dash(channel.pinned),
            ]
        });
        let rows = table(&["CHANNEL", "STATE", "TERM", "NODE", "ADDRESS", "VCHANNELS", "PINNED"], rows);
        let rebalance = if self.allow_rebalance { "" } else { "\nrebalancing is off" };
        let note =
            |channel: &ChannelView| Some(format!("\n{} waits for {}", channel.name, channel.waits_for.as_ref()?));
        let notes: String = self.channels.iter().filter_map(note).collect();
        format!("{rows}{notes}{rebalance}")
    }
}

#[derive(Debug, Serialize)]
struct ChannelView {
    name: String,
    state: String,
    term: i64,
    node: Option<i64>,
    address: String,
    access_mode: String,
    vchannels: u64,
    pinned: Option<i64>,
    last_assigned_ms: u64,
    changed_ms: u64,
    // Earlier assignments whose nodes have not released the channel yet.
    removing: Vec<Term>,
    waits_for: Option<String>,
}

impl From<Channel> for ChannelView {
    fn from(channel: Channel) -> Self {
        ChannelView {
            name: channel.name,
            state: channel.state,
            term: channel.term,
            node: non_zero(channel.server_id),
            address: channel.address,
            access_mode: channel.access_mode,
            vchannels: channel.vchannels,
            pinned: non_zero(channel.pinned),
            last_assigned_ms: channel.last_assigned_ms,
            changed_ms: channel.changed_ms,
            removing: channel.removing,
            waits_for: non_empty(channel.waits_for),
        }
    }
}

impl Report for ChannelView {
    fn table(&self) -> String {
        let removing: Vec<String> = self
            .removing
            .iter()
            .map(|entry| format!("{} (term {})", or_dash(non_zero(entry.server_id)), entry.term))
            .collect();
        format_pairs(&[
            ("name", self.name.clone()),
            ("state", self.state.clone()),
            ("term", self.term.to_string()),
            ("node", or_dash(self.node)),
            ("address", self.address.clone()),
            ("access mode", self.access_mode.clone()),
            ("vchannels", self.vchannels.to_string()),
            ("pinned to", or_dash(self.pinned)),
            ("last assigned ms", self.last_assigned_ms.to_string()),
            ("in this state since ms", self.changed_ms.to_string()),
            ("not yet released by", removing.join(", ")),
            ("waits for", self.waits_for.clone().unwrap_or_default()),
        ])
    }
}

#[derive(Debug, Serialize)]
struct TermHistory {
    terms: Vec<Term>,
}

impl Report for TermHistory {
    fn table(&self) -> String {
        let rows = self.terms.iter().map(|entry| {
            let took = non_zero(entry.assigned_ms).map(|at| format!("{} ms", at.saturating_sub(entry.ordered_ms)));
            let term = entry.term.to_string();
            let node = or_dash(non_zero(entry.server_id));
            vec![term, node, entry.address.clone(), entry.ordered_ms.to_string(), or_dash(took)]
        });
        table(&["TERM", "NODE", "ADDRESS", "ORDERED MS", "TAKEN WITHIN"], rows)
    }
}
