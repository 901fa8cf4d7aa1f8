//! Ends the session of a proxy that may still allow what was taken away. It then gets no more calls from Roost, and
//! exits at its next keep-alive.

use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_state_machine::limits;
use roost_state_machine::state::Event;
use roost_state_machine::state::keyspace::{self, RevokeLease};

use super::calls::ProxyError;
use crate::nodes::proxy::ProxySession;

/// A proxy that answers, but does not confirm a removal for this long, is evicted too.
pub(super) const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
/// etcd's client renews a lease three times in its TTL.
const KEEP_ALIVES_PER_TTL: u32 = 3;
/// That client looks twice a second for leases to renew. The proxy then asks once more before it exits.
const EXIT_MARGIN: Duration = Duration::from_secs(1);

/// Whether a proxy that misses this event may allow too much, or answer from the wrong collection. A delegator serves
/// until it hears of its release. Other stale entries only make calls fail, which is no reason to end all proxies when
/// the leader cannot reach them.
pub(super) fn is_removal(event: &Event) -> bool {
    matches!(
        event,
        Event::Access(_)
            | Event::AliasSet { .. }
            | Event::AliasDropped { .. }
            | Event::CollectionRenamed { .. }
            | Event::CollectionDropped { .. }
            | Event::LoadEnded { .. }
            | Event::DelegatorWithdrawn
    )
}

/// Whether to give up on a proxy that has not confirmed a removal.
pub(super) fn is_due(error: &ProxyError, unconfirmed_for: Duration, unresponsive_for: Duration) -> bool {
    match error {
        ProxyError::ConnectionRefused(_) => true,
        ProxyError::Local(_) => false,
        _ if error.is_not_ready() => false,
        _ => unresponsive_for >= limits::PROXY_ACK_TIMEOUT || unconfirmed_for >= REMOVAL_TIMEOUT,
    }
}

/// Returns when the proxy has had the time to notice, so that it no longer serves its direct clients either.
pub(super) async fn evict(leader: &Leader, session: &ProxySession) -> Result<(), CallError> {
    let Some(lease) = keyspace::lease(leader.view()?.as_ref(), session.lease)? else { return Ok(()) };
    // This is refused if the lease has ended meanwhile.
    let _ = leader.propose(RevokeLease { id: lease.id }).await?;
    let keep_alive_interval = Duration::from_secs(lease.granted_ttl_s.unsigned_abs()) / KEEP_ALIVES_PER_TTL;
    tokio::time::sleep((keep_alive_interval + EXIT_MARGIN).min(limits::PROXY_ACK_TIMEOUT)).await;
    Ok(())
}
