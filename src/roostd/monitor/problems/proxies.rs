//! Describes proxies whose caches or grants are not up to date.

use roost_milvus::access::proxy_policy::POLICY_BYTES_MAX;
use roost_milvus::proxies::ProxyStatus;

use super::draft::{ProblemDraft, degraded, with_period};
use super::{GRANTS_TOO_LARGE, PROXY_STALE};
use crate::monitor::finding::{Finding, WorkerFault};

/// Returns nothing for a proxy that is reported as down.
pub(super) fn unconfirmed(proxy: &ProxyStatus, all: &[Finding]) -> Option<ProblemDraft> {
    let ProxyStatus { id, address, error, .. } = proxy;
    let is_down = all.iter().any(|finding| match finding {
        Finding::Worker { roles, fault: WorkerFault::Unresponsive { .. } } => roles.iter().any(|role| role.id == *id),
        _ => false,
    });
    let reason = error.as_deref().unwrap_or("no answer yet");
    let draft = degraded(PROXY_STALE, format!("proxy {id}"))
        .title(format!("Milvus' proxy {id} has not confirmed changes, so later ones wait"))
        .cause(with_period(&format!("The proxy at {address} has not updated its caches: {reason}")))
        .remedy("Read its log, and restart it.")
        .command("quota describe");
    (!is_down).then_some(draft)
}

pub(super) fn policy_too_large(bytes: usize) -> ProblemDraft {
    degraded(GRANTS_TOO_LARGE, "grants")
        .title("Proxies get only a part of the grants, and deny what the others allow")
        .cause(format!(
            "The grants take {bytes} bytes in a proxy's format, and should take at most {POLICY_BYTES_MAX}."
        ))
        .remedy("Revoke grants, or replace those on many collections by one on `*`.")
        .command("grant list")
}
