//! `roostctl broadcast list|show|cancel`: inspects and cancels messages that are broadcast to the WAL.

use clap::Subcommand;
use roost_state_machine::pb::roost_streaming::{
    AbandonBroadcastRequest, Broadcast, BroadcastChannel, DescribeBroadcastRequest, DescribeBroadcastResponse,
    ListBroadcastsRequest, ListBroadcastsResponse,
};
use serde::Serialize;

use super::channel::client;
use super::context::Context;
use super::data::{non_empty, non_zero};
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
    let ListBroadcastsResponse { pending, tombstones, broadcasts } = response;
    ctx.output.print(&BroadcastList { pending, tombstones, broadcasts })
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
    broadcasts: Vec<Broadcast>,
}

/// Returns the text for the STAGE column, which refines the `pending` state.
fn stage(broadcast: &Broadcast) -> &str {
    match broadcast.state.as_str() {
        "pending" if broadcast.begun => "begun",
        "pending" if non_zero(broadcast.waits_for).is_some() => "waits",
        state => state,
    }
}

fn origin(broadcast: &Broadcast) -> &'static str {
    if broadcast.own { "catalogue" } else { "caller" }
}

impl Report for BroadcastList {
    fn table(&self) -> String {
        let row = |broadcast: &Broadcast| {
            let acked = format!("{}/{}", broadcast.acked, broadcast.channels);
            let id = broadcast.id.to_string();
            let bytes = broadcast.bytes.to_string();
            let stage = stage(broadcast).to_owned();
            vec![
                id,
                broadcast.r#type.clone(),
                stage,
                acked,
                or_dash(non_zero(broadcast.waits_for)),
                origin(broadcast).to_owned(),
                bytes,
            ]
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
    line: Broadcast,
    ack_sync_up: bool,
    resource_keys: Vec<String>,
    attempts: u32,
    error: Option<String>,
    vchannels: Vec<BroadcastChannel>,
}

impl From<DescribeBroadcastResponse> for BroadcastDetails {
    fn from(response: DescribeBroadcastResponse) -> Self {
        let broadcast = response.broadcast.unwrap_or_default();
        BroadcastDetails {
            ack_sync_up: broadcast.ack_sync_up,
            line: broadcast,
            resource_keys: response.resource_keys,
            attempts: response.attempts,
            error: non_empty(response.error),
            vchannels: response.channels,
        }
    }
}

impl Report for BroadcastDetails {
    fn table(&self) -> String {
        let head = format_pairs(&[
            ("id", self.line.id.to_string()),
            ("type", self.line.r#type.clone()),
            ("stage", stage(&self.line).to_owned()),
            ("by", origin(&self.line).to_owned()),
            ("waits for", or_dash(non_zero(self.line.waits_for))),
            ("acknowledged by", if self.ack_sync_up { "consumption" } else { "append" }.to_owned()),
            ("resources", self.resource_keys.join(" ")),
            ("failed", self.attempts.to_string()),
            ("last error", or_dash(self.error.as_deref().map(one_line))),
        ]);
        let row = |channel: &BroadcastChannel| {
            let acked = if channel.acked { "yes" } else { "no" }.to_owned();
            vec![
                channel.vchannel.clone(),
                channel.pchannel.clone(),
                acked,
                or_dash(non_empty(channel.message_id.clone())),
            ]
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
        let broadcasts = vec![begun, waiting];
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
