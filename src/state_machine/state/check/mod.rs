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
mod history;
mod report;
mod segments;
mod streaming;
mod tasks;

use std::io;

use roost_machine::kv::Read;

use checker::Checker;
pub use report::{CheckFinding, CheckReport, MAX_FINDINGS};

/// Runs all checks on a consistent view, until `should_stop` returns true. Fails only if the storage fails.
pub fn run(read: &dyn Read, should_stop: &dyn Fn() -> bool) -> io::Result<CheckReport> {
    run_with(read, should_stop, segments::check)
}

/// Leaves out the checks whose time grows with the number of segments.
pub fn run_without_segments(read: &dyn Read) -> io::Result<CheckReport> {
    run_with(read, &|| false, |_| {})
}

fn run_with(
    read: &dyn Read,
    should_stop: &dyn Fn() -> bool,
    check_segments: fn(&mut Checker<'_>),
) -> io::Result<CheckReport> {
    let mut checker = Checker::new(read, should_stop);
    cluster::check(&mut checker);
    catalog::check(&mut checker);
    dropped::check(&mut checker);
    file_resources::check(&mut checker);
    collection_snapshots::check(&mut checker);
    history::check(&mut checker);
    access::check(&mut checker);
    streaming::check(&mut checker);
    check_segments(&mut checker);
    tasks::check(&mut checker);
    checker.finish()
}
