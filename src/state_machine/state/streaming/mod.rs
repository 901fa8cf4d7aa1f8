//! The pchannels, their owners, and the messages that wait for their WALs.

pub mod broadcast;
pub mod orphan;
pub mod pchannel;
pub mod quarantine;
pub mod replayed_drop;
pub mod wal_change;
