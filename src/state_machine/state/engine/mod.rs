//! How any command is stored, applied once and answered, and the tables that it writes.

pub(crate) mod apply;
pub(crate) mod clock;
pub mod codec;
pub mod command;
pub(crate) mod command_properties;
pub mod context;
pub(crate) mod dedup;
pub(crate) mod entry;
pub(crate) mod event;
pub mod invariant;
pub mod limits;
pub mod reply;
pub(crate) mod reply_gc;
pub(crate) mod table;
pub mod tables;
pub(crate) mod view;
pub(crate) mod wording;
