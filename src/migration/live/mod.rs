//! Translates the keys of a running Milvus step by step, so that the last step has only what has changed.
//!
//! Every step is an ordinary [`crate::import`] of a view that has some of the segments, and all other keys. That gives
//! these segments the records of a whole import, if the view has everything that they were compacted from or into.
//!
//! - `mirror`: the keys, kept current by a watch; `segment_keys`, `lineage`: those of segments, and their relations;
//! - `copy`: the steps before the cut; `shape`: what a segment's record depends on in its collection;
//! - `rest`: the last step; `processes`: the sessions, and what the coordinator is busy with.

mod batches;
mod copy;
mod lineage;
mod mirror;
mod processes;
mod rest;
mod segment_keys;
mod shape;

pub use copy::CopyStep;
pub use mirror::{Mirror, MirrorBuilder};
pub use processes::Process;
pub use rest::Rest;
