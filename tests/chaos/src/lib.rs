//! Code shared by the chaos test (`main.rs`, real processes) and the simulation: the client history, its checkers,
//! request builders, and the compilation of `LD_PRELOAD` shims.

pub mod check;
pub mod history;
pub mod request;
pub mod shim;
