//! What the checks have found.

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
