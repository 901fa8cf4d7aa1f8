//! Moves a running Milvus onto Roost. `docs/internals/design/live-move.md` has the steps and their reasons.
//!
//! - on every node: `forward` passes the etcd API to `old_etcd`, as `node_state` says;
//! - on the leader: `task` keeps the `copy` current, and runs the `cut`; `members` asks the other nodes;
//! - `service`: the calls of `roostctl migrate`.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

mod copy;
mod cut;
mod error;
mod forward;
mod members;
mod node_state;
mod old_etcd;
mod service;
mod task;

pub use forward::{ForwardLayer, passes_gate};
pub use service::LiveMoveService;
