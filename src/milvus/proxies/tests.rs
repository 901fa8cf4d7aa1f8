//! Tests of pending invalidations. `src/roostd/server/tests/proxies` tests the calls to proxies with whole servers.

use roost_state_machine::limits;

use super::invalidation::{Invalidation, PendingInvalidations};

#[test]
fn duplicates_are_merged_and_too_many_become_everything() {
    let mut pending = PendingInvalidations::default();
    for _ in 0..3 {
        pending.add(Invalidation::Policy);
        pending.add(Invalidation::User("alice".into()));
    }
    assert_eq!(pending.len(), 2);
    for number in 0..limits::PROXY_INVALIDATIONS_MAX - 2 {
        pending.add(Invalidation::User(number.to_string()));
    }
    assert_eq!(pending.len(), limits::PROXY_INVALIDATIONS_MAX);
    pending.add(Invalidation::User("one more".into()));
    pending.add(Invalidation::User("and another".into()));
    assert_eq!(pending.take().into_iter().collect::<Vec<_>>(), [Invalidation::Everything]);
    assert_eq!(pending.len(), 0);
}
