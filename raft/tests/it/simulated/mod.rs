//! Runs hosts in simulated time, which advances whenever all tasks are idle, so waiting costs no real time. Delays
//! depend only on the protocol, not on the machine's load.

mod apply_versions;
mod blocked;
mod harness;
mod low_disk;
mod peers;
mod reads;
mod single_node;
mod transfer;
