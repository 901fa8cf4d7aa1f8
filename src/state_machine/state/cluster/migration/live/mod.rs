//! A live move: the cluster forwards the etcd API to Milvus' etcd, and then takes the place of Milvus' coordinator
//! while the nodes go on running. All commands but `StartMove` and `AbortMove` are the leader's own.
//!
//! ```text
//! StartMove ──> FORWARDING ── HoldCalls ──> HOLDING ── EndCoordinator ──> ENDING ── FinishMove ──> DONE
//!                │    ^                        │                            │
//!       AbortMove     └────── ReleaseCalls ────┴────────────────────────────┘
//! ```

mod abort;
mod add_batch;
mod end_coordinator;
mod finish;
mod hold;
mod record_unfenced;
mod release;
mod start;

use std::io;

use roost_machine::kv::Read;

pub use abort::AbortMove;
pub use add_batch::AddMoveBatch;
pub use end_coordinator::EndCoordinator;
pub use finish::FinishMove;
pub use hold::HoldCalls;
pub use record_unfenced::RecordUnfenced;
pub use release::ReleaseCalls;
pub use start::StartMove;

use crate::error::Rejection;
use crate::pb::migration::{LiveMove, MoveStage};
use crate::state::engine::tables::LIVE_MOVE;
use crate::state::{ApplyError, CommandContext, Event};

/// Returns the latest move. Its stage is `None` if there is none.
pub fn current(read: &dyn Read) -> io::Result<LiveMove> {
    LIVE_MOVE.get_or_default(read, &())
}

impl LiveMove {
    /// Whether the old etcd is still the one that counts.
    pub fn is_open(&self) -> bool {
        !matches!(self.stage(), MoveStage::None | MoveStage::Done)
    }

    /// Whether a cut has begun, and has neither succeeded nor failed.
    pub fn is_cutting(&self) -> bool {
        matches!(self.stage(), MoveStage::Holding | MoveStage::Ending)
    }

    /// Whether this is the lease of a coordinator that was told to end.
    pub fn has_ended(&self, lease: i64) -> bool {
        self.coordinator.as_ref().is_some_and(|coordinator| coordinator.lease == lease)
    }
}

fn find(read: &dyn Read, stage: MoveStage) -> Result<LiveMove, ApplyError> {
    let row = current(read)?;
    match row.stage() {
        actual if actual == stage => Ok(row),
        MoveStage::None => Err(Rejection::invalid("no live move has begun").into()),
        MoveStage::Done => Err(Rejection::invalid("the live move is done").into()),
        MoveStage::Forwarding => Err(Rejection::invalid("the cut has been given up").into()),
        MoveStage::Holding | MoveStage::Ending => {
            Err(Rejection::NotReady { detail: "a cut is under way".to_owned() }.into())
        }
    }
}

fn save(ctx: &mut CommandContext<'_, '_>, row: &LiveMove) {
    LIVE_MOVE.put(ctx.txn, &(), row);
    ctx.events.push(Event::MoveChanged);
}
