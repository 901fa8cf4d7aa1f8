//! The messages and gRPC client of the admin API for segments and tasks (`proto/roost/data.proto`).

pub use roost_state_machine::pb::roost_data::*;
