//! Broadcast tasks, which deliver one WAL message to several vchannels and track the acknowledgements.
//!
//! A task is PENDING from submission until every vchannel has acknowledged it and its callbacks have run. It then
//! becomes a TOMBSTONE, which is kept to recognize late duplicates. A DONE task has been swept and has no row.
//!
//! Each task takes shared or exclusive resource locks. It may start once no earlier unfinished task conflicts with it,
//! in Raft log order (lock.rs). The leader marks a task as *begun* before it appends any message. A task that has not
//! begun can be cancelled without side effects.
//!
//! Catalog changes also create tasks, to notify streaming nodes (outbox/). The catalog stores the positions that the
//! WALs return (on_ack.rs). A catalog task that goes only to the control channel is called a *notice*. No node acts on
//! a notice, so it takes no locks.

mod abandon;
mod ack;
mod begin;
mod finish;
mod lock;
pub(crate) mod lock_name;
pub mod message;
mod on_ack;
pub(crate) mod outbox;
mod replicate;
pub(crate) mod start_position;
mod submit;
mod sweep;
mod task;
mod view;

pub use abandon::AbandonBroadcast;
pub use ack::AckBroadcast;
pub use begin::BeginBroadcasts;
pub use finish::FinishBroadcast;
pub use lock::ResourceKey;
pub use lock_name::LockName;
pub use on_ack::is_newer_duplicate;
pub use outbox::{AnnounceCollections, changes_schema};
pub(crate) use replicate::config::check_primary;
pub use replicate::{ReplicatedUpdate, UpdateReplication};
pub use submit::SubmitBroadcast;
pub(crate) use submit::adopt;
pub use sweep::SweepBroadcasts;
pub use view::BroadcastView;

use crate::state::engine::registry::{commands, replies};

commands! {
    pub enum BroadcastCommand in Command {
        0 => Submit(SubmitBroadcast),
        1 => Begin(BeginBroadcasts),
        2 => Acked(AckBroadcast),
        3 => Finish(FinishBroadcast),
        4 => Abandon(AbandonBroadcast),
        5 => Sweep(SweepBroadcasts),
        6 => Replicate(UpdateReplication),
        7 => Replicated(ReplicatedUpdate),
        8 => Announce(AnnounceCollections),
    }
}

replies! {
    pub enum BroadcastReply in Reply::Broadcast {
        0 => Submitted {
            id: i64,
        },
        /// The tasks that have started, now or earlier.
        1 => Begun {
            ids: Vec<i64>,
        },
        2 => Acked {
            /// The number of vchannels that have not acknowledged, or `None` if the task does not exist any more.
            left: Option<u32>,
        },
        3 => Finished {
            /// False if the task was finished already, or cannot be finished yet.
            changed: bool,
        },
        4 => Abandoned {
            /// False if the task cannot be cancelled.
            changed: bool,
        },
        5 => Swept {
            count: u32,
        },
        6 => Replicated {
            /// False if nothing changed.
            changed: bool,
        },
        7 => Announced {
            /// The number of CreateCollection broadcasts that were newly enqueued.
            count: u32,
        },
    }
}
