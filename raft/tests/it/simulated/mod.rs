//! Hosts in simulated time, which advances whenever no task has work to do. Seconds of their time take a test no time
//! at all. Delays depend only on the protocol, not on a busy machine.

mod alone;
mod harness;
mod peers;
mod shortage;
mod transfer;
