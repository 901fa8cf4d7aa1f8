//! The cluster itself: ids, time, settings, workers, events, backups and the migration from Milvus.

pub mod backup;
pub mod id;
pub mod journal;
pub mod migration;
pub mod restored;
pub mod rewind;
pub mod settings;
pub mod tso;
pub mod worker;
