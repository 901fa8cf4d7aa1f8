//! Checks that the tables agree with each other: references, counts, totals and secondary indexes. `roostctl doctor`
//! runs them on a live cluster, and a test after each of many random commands. They only read.
//!
//! A new table gets its checks in the file of its subject.

mod access;
mod catalogue;
mod checker;
mod cluster;
mod collection_snapshots;
mod dropped;
mod file_resources;
mod segments;
mod streaming;
mod tasks;

use std::io;

use roost_raft::kv::Read;

use checker::Checker;

/// Maximum number of findings in a report. One missing row may leave thousands of references dangling.
pub const SHOWN_FINDINGS: usize = 100;

/// A row that disagrees with others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub table: &'static str,
    pub key: String,
    pub problem: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The first findings.
    pub findings: Vec<Finding>,
    /// The number of further ones.
    pub omitted: u64,
    /// False if the checks were stopped.
    pub is_complete: bool,
}

/// Runs all checks on a consistent view, until `must_stop` returns true. Fails only if the storage fails.
pub fn run(read: &dyn Read, must_stop: &dyn Fn() -> bool) -> io::Result<Report> {
    let mut checker = Checker::new(read, must_stop);
    cluster::check(&mut checker);
    catalogue::check(&mut checker);
    dropped::check(&mut checker);
    file_resources::check(&mut checker);
    collection_snapshots::check(&mut checker);
    access::check(&mut checker);
    streaming::check(&mut checker);
    segments::check(&mut checker);
    tasks::check(&mut checker);
    checker.finish()
}
