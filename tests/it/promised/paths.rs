//! The Rust paths of the stable API. This file fails to compile if one of them is removed.
#![allow(unused_imports, reason = "naming a path is the check")]

use roost::client::data::data_client::DataClient;
use roost::client::{Coordinators, Death, Error, Membership, Registration, Standing, Timestamps, WorkerSession};
use roost::nodes::streaming::NodeError;
use roost::pb::session::{LoadReport, Resources, Role};
use roost::pb::streaming::StreamingCode;
use roost::server::{Extensions, main_with};
use roost::streamingcoord::balancer::{Intended, Interceptor, Outcome};
use roost::streamingcoord::policy::{ChannelView, ClusterView, Move, NodeView, Plan, Policy, Settings, Weights};
