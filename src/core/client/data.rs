//! The messages and the client of the operators' API for data (`proto/roost/data.proto`).

pub use crate::pb::roost_data::*;
