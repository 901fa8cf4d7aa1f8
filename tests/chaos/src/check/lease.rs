//! Checks that leases never expire early.

use crate::history::{Checker, Nanos, Violation};

/// One client's observations of its lease.
#[derive(Clone, Debug)]
pub struct LeaseLifetime {
    pub id: i64,
    pub ttl: Nanos,
    /// When the last acknowledged grant or renewal was sent. The server cannot have started the TTL any earlier.
    pub renewed: Nanos,
    /// When a linearizable read showed that the lease's key was deleted.
    pub gone: Nanos,
}

/// Checks that the lease did not expire more than `tolerance` early.
pub fn check_expiry(lease: &LeaseLifetime, tolerance: Nanos) -> Vec<Violation> {
    let expiry = lease.renewed + lease.ttl;
    let early_by = expiry.saturating_sub(lease.gone);
    let message = || format!("lease {} expired {} ms early: {lease:?}", lease.id, early_by / 1_000_000);
    (early_by > tolerance).then(|| Checker::Lease.violation(message())).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_early_end_is_reported_and_a_late_one_is_not_an_error() {
        let lease = |gone| LeaseLifetime { id: 1, ttl: 1000, renewed: 500, gone };
        assert!(check_expiry(&lease(1500), 10).is_empty() && check_expiry(&lease(9000), 10).is_empty());
        assert!(check_expiry(&lease(1491), 10).is_empty(), "within the bound");
        assert_eq!(check_expiry(&lease(1489), 10).len(), 1);
    }
}
