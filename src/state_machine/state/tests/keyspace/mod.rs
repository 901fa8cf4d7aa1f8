//! Tests of the etcd key space: examples, comparisons with a simple model, and replies of a real etcd.

mod examples;
mod hash;
mod lease;
mod limits;
mod model;
mod model_test;
pub mod support;
mod sweep;
