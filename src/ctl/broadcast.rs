//! `roostctl broadcast list|show|cancel`: inspects and cancels messages that are broadcast to the WAL.

use clap::Subcommand;
use roost_state_machine::pb::roost_streaming::{
    AbandonBroadcastRequest, Broadcast, BroadcastChannel, DescribeBroadcastRequest, DescribeBroadcastResponse,
    ListBroadcastsRequest,
};
use serde::Serialize;

use super::Context;
use super::channel::client;
use super::exit::{CtlError, one_line};
use super::output::{DoneReport, Report, format_pairs, or_dash, table};

const LIST_JSON: &str = "JSON: {\"pending\", \"tombstones\", \"broadcasts\": [{\"id\", \"type\", \"state\", \"begun\", \
    \"own\", \"channels\", \"acked\", \"waits_for\", \"bytes\", \"created_ms\", \"finished_ms\"}]}; counts of all";
const SHOW_JSON: &str = "JSON: as in list, and \"resource_keys\", \"attempts\", \"error\", \"ack_sync_up\", \
    \"vchannels\": [{\"vchannel\", \"pchannel\", \"acked\", \"message_id\", \"time_tick\"}]";

const CANCEL_JSON: &str = "JSON: {\"kind\": \"broadcast\", \"name\", \"done\"}";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List pending broadcasts by id
    #[command(after_help = LIST_JSON)]
    List {
        /// List the finished broadcasts that are still on record instead
        #[arg(long)]
        finished: bool,
        /// Continue after this id; one reply contains at most 1,000 broadcasts
        #[arg(long, value_name = "ID", default_value_t = 0)]
        after: i64,
    },
    /// Show one broadcast: its channels, what it waits for, and the last error
    #[command(after_help = SHOW_JSON)]
    Show { id: i64 },
    /// Cancel a caller's broadcast that has not begun
    #[command(after_help = CANCEL_JSON)]
    Cancel { id: i64 },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List { finished, after } => list(ctx, finished, after).await,
        Command::Show { id } => show(ctx, id).await,
        Command::Cancel { id } => cancel(ctx, id).await,
    }
}

async fn list(ctx: &Context, finished: bool, after: i64) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let state = if finished { "tombstone" } else { "pending" }.to_owned();
    let request = ListBroadcastsRequest { state, after };
    let response = session.call(request, async |channel, req| client(channel).list_broadcasts(req).await).await?;
    let broadcasts = response.broadcasts.into_iter().map(BroadcastView::from).collect();
    ctx.output.print(&BroadcastList { pending: response.pending, tombstones: response.tombstones, broadcasts })
}

async fn show(ctx: &Context, id: i64) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let request = DescribeBroadcastRequest { id };
    let rpc = session.call(request, async |channel, req| client(channel).describe_broadcast(req).await);
    ctx.output.print(&BroadcastDetails::from(rpc.await?))
}

async fn cancel(ctx: &Context, id: i64) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let request = AbandonBroadcastRequest { id };
    if !session.call(request, async |channel, req| client(channel).abandon_broadcast(req).await).await?.changed {
        let reason = "it has begun, is finished, or belongs to the catalogue";
        return Err(CtlError::Failed(format!("broadcast {id} was not cancelled: {reason}")));
    }
    ctx.output.print(&DoneReport { kind: "broadcast", name: &id.to_string(), done: "is taken back" })
}

#[derive(Debug, Serialize)]
struct BroadcastList {
    pending: u64,
    tombstones: u64,
    broadcasts: Vec<BroadcastView>,
}

#[derive(Debug, Serialize)]
struct BroadcastView {
    id: i64,
    r#type: String,
    state: String,
    // Whether a leader may already have appended the message to the WAL.
    begun: bool,
    // Whether the broadcast stems from a catalog change rather than from an RPC caller.
    own: bool,
    channels: u32,
    acked: u32,
    waits_for: Option<i64>,
    bytes: u64,
    created_ms: u64,
    finished_ms: Option<u64>,
}

impl From<Broadcast> for BroadcastView {
    fn from(proto: Broadcast) -> Self {
        BroadcastView {
            id: proto.id,
            r#type: proto.r#type,
            state: proto.state,
            begun: proto.begun,
            own: proto.own,
            channels: proto.channels,
            acked: proto.acked,
            waits_for: Some(proto.waits_for).filter(|id| *id != 0),
            bytes: proto.bytes,
            created_ms: proto.created_ms,
            finished_ms: Some(proto.finished_ms).filter(|ms| *ms != 0),
        }
    }
}

impl BroadcastView {
    /// Returns the text for the STAGE column, which refines the `pending` state.
    fn stage(&self) -> &str {
        match (self.state.as_str(), self.begun, self.waits_for) {
            ("pending", true, _) => "begun",
            ("pending", false, Some(_)) => "waits",
            ("pending", false, None) => "pending",
            (state, _, _) => state,
        }
    }

    fn origin(&self) -> &'static str {
        if self.own { "catalogue" } else { "caller" }
    }
}

impl Report for BroadcastList {
    fn table(&self) -> String {
        let row = |view: &BroadcastView| {
            let acked = format!("{}/{}", view.acked, view.channels);
            let id = view.id.to_string();
            let bytes = view.bytes.to_string();
            let stage = view.stage().to_owned();
            vec![id, view.r#type.clone(), stage, acked, or_dash(view.waits_for), view.origin().to_owned(), bytes]
        };
        let header = ["ID", "TYPE", "STAGE", "ACKED", "WAITS FOR", "BY", "BYTES"];
        let counts = format!("{} pending, {} finished", self.pending, self.tombstones);
        if self.broadcasts.is_empty() {
            counts
        } else {
            format!("{}\n{counts}", table(&header, self.broadcasts.iter().map(row)))
        }
    }
}

#[derive(Debug, Serialize)]
struct BroadcastDetails {
    #[serde(flatten)]
    line: BroadcastView,
    ack_sync_up: bool,
    resource_keys: Vec<String>,
    attempts: u32,
    error: Option<String>,
    vchannels: Vec<ChannelAck>,
}

#[derive(Debug, Serialize)]
struct ChannelAck {
    vchannel: String,
    pchannel: String,
    acked: bool,
    message_id: Option<String>,
    time_tick: u64,
}

impl From<DescribeBroadcastResponse> for BroadcastDetails {
    fn from(response: DescribeBroadcastResponse) -> Self {
        let channel = |BroadcastChannel { vchannel, pchannel, acked, message_id, time_tick }| {
            let message_id = Some(message_id).filter(|id: &String| !id.is_empty());
            ChannelAck { vchannel, pchannel, acked, message_id, time_tick }
        };
        let broadcast = response.broadcast.unwrap_or_default();
        BroadcastDetails {
            ack_sync_up: broadcast.ack_sync_up,
            line: BroadcastView::from(broadcast),
            resource_keys: response.resource_keys,
            attempts: response.attempts,
            error: Some(response.error).filter(|error| !error.is_empty()),
            vchannels: response.channels.into_iter().map(channel).collect(),
        }
    }
}

impl Report for BroadcastDetails {
    fn table(&self) -> String {
        let head = format_pairs(&[
            ("id", self.line.id.to_string()),
            ("type", self.line.r#type.clone()),
            ("stage", self.line.stage().to_owned()),
            ("by", self.line.origin().to_owned()),
            ("waits for", or_dash(self.line.waits_for)),
            ("acknowledged by", if self.ack_sync_up { "consumption" } else { "append" }.to_owned()),
            ("resources", self.resource_keys.join(" ")),
            ("failed", self.attempts.to_string()),
            ("last error", or_dash(self.error.as_deref().map(one_line))),
        ]);
        let row = |channel: &ChannelAck| {
            let acked = if channel.acked { "yes" } else { "no" }.to_owned();
            vec![channel.vchannel.clone(), channel.pchannel.clone(), acked, or_dash(channel.message_id.clone())]
        };
        format!("{head}\n\n{}", table(&["VCHANNEL", "PCHANNEL", "ACKED", "MESSAGE"], self.vchannels.iter().map(row)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broadcast(id: i64) -> Broadcast {
        Broadcast { id, r#type: "DropCollection".into(), state: "pending".into(), channels: 2, ..Default::default() }
    }

    #[test]
    fn a_list_for_people() {
        let waiting = Broadcast { waits_for: 7, own: true, ..broadcast(8) };
        let begun = Broadcast { begun: true, acked: 1, bytes: 9, ..broadcast(7) };
        let broadcasts = [begun, waiting].map(BroadcastView::from).into();
        let expected = "ID  TYPE            STAGE  ACKED  WAITS FOR  BY         BYTES\n\
                        7   DropCollection  begun  1/2    -          caller     9\n\
                        8   DropCollection  waits  0/2    7          catalogue  0\n\
                        2 pending, 3 finished";
        assert_eq!(BroadcastList { pending: 2, tombstones: 3, broadcasts }.table(), expected);
        assert_eq!(
            BroadcastList { pending: 0, tombstones: 3, broadcasts: Vec::new() }.table(),
            "0 pending, 3 finished"
        );
    }

    #[test]
    fn one_broadcast_for_people_and_for_programs() {
        let channel =
            BroadcastChannel { vchannel: "p_1v0".into(), pchannel: "p".into(), acked: true, ..Default::default() };
        let response = DescribeBroadcastResponse {
            broadcast: Some(broadcast(7)),
            channels: vec![channel],
            resource_keys: vec!["Cluster:@R".into()],
            attempts: 2,
            error: "no node\nowns p".into(),
        };
        let details = BroadcastDetails::from(response);
        let programs = serde_json::to_string(&details).unwrap();
        assert!(programs.starts_with(r#"{"id":7,"type":"DropCollection","state":"pending","#), "{programs}");
        let people = details.table();
        assert!(people.contains("last error:      no node owns p"), "{people}");
        assert!(people.ends_with("VCHANNEL  PCHANNEL  ACKED  MESSAGE\np_1v0     p         yes    -"), "{people}");
    }
}
