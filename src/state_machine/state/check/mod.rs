//! Read-only consistency checks across tables: references, counts, totals and secondary indexes. `roostctl doctor` runs
//! them on a live cluster, and a randomized test runs them after every command.
//!
//! When you add a table, add its checks to the matching submodule.

mod access;
mod catalog;
mod checker;
mod cluster;
mod collection_snapshots;
mod dropped;
mod file_resources;
mod segments;
mod streaming;
mod tasks;

use std::io;

use roost_machine::kv::Read;

use checker::Checker;

/// Maximum number of findings in a report. One missing row may leave thousands of references dangling.
pub const MAX_FINDINGS: usize = 100;

/// An inconsistency found in one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckFinding {
    pub table: &'static str,
    pub key: String,
    pub problem: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// The first `MAX_FINDINGS` findings.
    pub findings: Vec<CheckFinding>,
    /// The number of findings beyond that limit.
    pub omitted: u64,
    /// False if the checks were stopped.
    pub is_complete: bool,
}

/// Runs all checks on a consistent view, until `should_stop` returns true. Fails only if the storage fails.
pub fn run(read: &dyn Read, should_stop: &dyn Fn() -> bool) -> io::Result<CheckReport> {
    let mut checker = Checker::new(read, should_stop);
    cluster::check(&mut checker);
    catalog::check(&mut checker);
    dropped::check(&mut checker);
    file_resources::check(&mut checker);
    collection_snapshots::check(&mut checker);
    access::check(&mut checker);
    streaming::check(&mut checker);
    segments::check(&mut checker);
    tasks::check(&mut checker);
    checker.finish()
}
