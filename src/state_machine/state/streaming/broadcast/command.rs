//! Commands and replies for broadcast tasks, each of which delivers one WAL message to several vchannels.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::lock::ResourceKey;
use super::replicate::{self, ReplicatedUpdate, UpdateReplication};
use super::{outbox, task};
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::reply::Reply;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BroadcastCommand {
    Submit(SubmitBroadcast),
    /// Proposed by the leader before it appends any message of these tasks. Tasks that cannot start yet are skipped.
    Begin {
        ids: Vec<i64>,
    },
    Acked(AckBroadcast),
    /// Proposed by the leader when every vchannel has acknowledged and all callbacks have run.
    Finish {
        id: i64,
    },
    /// Proposed by the leader: cancels a task from `Submit` that has not begun.
    Abandon {
        id: i64,
    },
    /// Proposed by the leader: deletes finished tasks. Unfinished tasks are skipped.
    Sweep {
        ids: Vec<i64>,
    },
    /// Replaces the configuration of cross-cluster replication.
    Replicate(UpdateReplication),
    /// Proposed by a streaming node of a secondary cluster: one WAL has delivered the primary's configuration.
    Replicated(ReplicatedUpdate),
    /// Proposed by the leader: broadcasts CreateCollection for collections that predate the first streaming node.
    Announce {
        ids: Vec<i64>,
        /// Whether this is the last batch.
        is_all: bool,
    },
}

/// Submits a message for broadcast to several vchannels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitBroadcast {
    /// A `messages.MessageType`.
    pub message_type: i32,
    pub payload: Vec<u8>,
    /// The properties without the broadcast header, which is built from the following fields.
    pub properties: Vec<(String, String)>,
    pub vchannels: Vec<String>,
    pub keys: Vec<ResourceKey>,
    /// Whether a vchannel acknowledges only once a node has consumed the message, rather than on append.
    pub ack_sync_up: bool,
}

/// Acknowledges that some vchannels have the message. Idempotent: a vchannel's first checkpoint wins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckBroadcast {
    pub id: i64,
    /// Vchannels with their encoded `streaming.AckedCheckpoint`.
    pub checkpoints: Vec<(String, Vec<u8>)>,
    /// Whether the last acknowledgement ends the task, because there are no callbacks.
    pub finish: bool,
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BroadcastReply {
    Submitted {
        id: i64,
    },
    /// The tasks that have started, now or earlier.
    Begun {
        ids: Vec<i64>,
    },
    Acked {
        /// The number of vchannels that have not acknowledged, or `None` if the task does not exist any more.
        left: Option<u32>,
    },
    Finished {
        /// False if the task was finished already, or cannot be finished yet.
        changed: bool,
    },
    Abandoned {
        /// False if the task cannot be cancelled.
        changed: bool,
    },
    Swept {
        count: u32,
    },
    Replicated {
        /// False if nothing changed.
        changed: bool,
    },
    Announced {
        /// The number of CreateCollection broadcasts that were newly enqueued.
        count: u32,
    },
}

impl BroadcastCommand {
    pub fn name(&self) -> &'static str {
        match self {
            BroadcastCommand::Submit(_) => "submit_broadcast",
            BroadcastCommand::Begin { .. } => "begin_broadcasts",
            BroadcastCommand::Acked(_) => "ack_broadcast",
            BroadcastCommand::Finish { .. } => "finish_broadcast",
            BroadcastCommand::Abandon { .. } => "abandon_broadcast",
            BroadcastCommand::Sweep { .. } => "sweep_broadcasts",
            BroadcastCommand::Replicate(_) => "update_replicate_configuration",
            BroadcastCommand::Replicated(_) => "replicated_configuration",
            BroadcastCommand::Announce { .. } => "announce_collections",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            BroadcastCommand::Submit(command) => task::submit(ctx, command),
            BroadcastCommand::Begin { ids } => task::begin(ctx, ids),
            BroadcastCommand::Acked(command) => task::ack(ctx, command),
            BroadcastCommand::Finish { id } => task::finish(ctx, *id),
            BroadcastCommand::Abandon { id } => task::abandon(ctx, *id),
            BroadcastCommand::Sweep { ids } => task::sweep(ctx, ids),
            BroadcastCommand::Replicate(command) => replicate::update(ctx, command),
            BroadcastCommand::Replicated(command) => replicate::apply_replicated(ctx, command),
            BroadcastCommand::Announce { ids, is_all } => outbox::backfill(ctx, ids, *is_all),
        }
        .map(Reply::Broadcast)
    }
}

/// Prints one line. Escapes the names, because they come from clients.
impl fmt::Display for BroadcastCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BroadcastCommand::Submit(SubmitBroadcast { message_type, vchannels, payload, .. }) => {
                let channels = vchannels.len();
                let bytes = payload.len();
                write!(f, "submit broadcast type={message_type} vchannels={channels} bytes={bytes}")
            }
            BroadcastCommand::Begin { ids } => write!(f, "begin broadcasts ids={ids:?}"),
            BroadcastCommand::Acked(AckBroadcast { id, checkpoints, finish }) => {
                write!(f, "ack broadcast id={id}")?;
                for (vchannel, _) in checkpoints {
                    write!(f, " vchannel={}", vchannel.escape_debug())?;
                }
                if *finish { f.write_str(" finish") } else { Ok(()) }
            }
            BroadcastCommand::Finish { id } => write!(f, "finish broadcast id={id}"),
            BroadcastCommand::Abandon { id } => write!(f, "abandon broadcast id={id}"),
            BroadcastCommand::Sweep { ids } => write!(f, "sweep broadcasts ids={ids:?}"),
            BroadcastCommand::Replicate(UpdateReplication { configuration, cluster_id, force_promote }) => {
                let bytes = configuration.len();
                let cluster = cluster_id.escape_debug();
                write!(f, "replicate bytes={bytes} cluster={cluster} force_promote={force_promote}")
            }
            BroadcastCommand::Announce { ids, is_all } => write!(f, "announce collections ids={ids:?} is_all={is_all}"),
            BroadcastCommand::Replicated(ReplicatedUpdate { broadcast_id, vchannel, .. }) => {
                write!(f, "replicated configuration broadcast={broadcast_id} vchannel={}", vchannel.escape_debug())
            }
        }
    }
}
