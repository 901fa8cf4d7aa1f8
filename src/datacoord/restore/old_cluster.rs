//! Continues the timestamps of the cluster that used the WALs before. Nodes skip every message that is not newer than
//! their checkpoint, so lower timestamps would lose acknowledged rows.

use std::time::Instant;

use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::leader::tso::TsoAllocator;
use roost_raft::injected_bug;
use roost_state_machine::limits::CALL_TIMEOUT_DEFAULT;
use roost_state_machine::state::{Command, ExtendTso};

/// Makes all further timestamps at least `floor_ms`.
pub(super) async fn skip_timestamps(leader: &Leader, oracle: &TsoAllocator, floor_ms: u64) -> Result<(), CallError> {
    if floor_ms > leader.now_ms() && !injected_bug::is_active("restore-old-timestamps") {
        leader.propose(Command::ExtendTso(ExtendTso { bound_ms: floor_ms, operator_override: true })).await?;
        oracle.skip_to(floor_ms, Instant::now() + CALL_TIMEOUT_DEFAULT).await?;
    }
    Ok(())
}
