//! Usage figures that the state machine does not store, computed for metrics and for `roostctl storage list`.
//!
//! - `segments`: a collection's segments by kind, with their index sizes;
//! - `garbage`: files that await deletion, and what blocks it; `work`: unfinished tasks and imports.

mod garbage;
mod segments;
mod work;

pub use garbage::{GarbageUsage, GcBlockers, discarded_indexes};
pub use segments::{SegmentCounter, SegmentCounts, SegmentKind, SegmentUsage};
pub use work::{TaskBacklog, TaskBacklogs};
