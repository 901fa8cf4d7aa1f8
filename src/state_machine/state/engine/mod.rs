//! How any command is stored, applied once and answered, and the tables that it writes.

pub(crate) mod apply;
pub(crate) mod clock;
pub mod codec;
pub mod command;
pub mod context;
pub(crate) mod dedup;
pub mod definition;
pub mod disarm;
pub(crate) mod entry;
pub(crate) mod event;
pub mod invariant;
pub mod limits;
pub mod registry;
pub mod reply;
pub(crate) mod reply_gc;
pub(crate) mod table;
pub mod tables;
pub(crate) mod view;
pub(crate) mod violation;
pub(crate) mod wording;
