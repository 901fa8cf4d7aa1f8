//! The request pipeline of the client and internal listeners. Every node accepts every call, and stamps it with
//! metadata: principal, deadline and request id. A call that needs the leader is forwarded unchanged to the leader's
//! peer listener, which executes it or rejects it with a retry header. A call is never forwarded a second time.
//!
//! ```text
//! client ──> secret check ──> ingress ──┬──────────────────────> services of this node
//!                             strip,    │ leader elsewhere
//!                             stamp,    └──> peer listener: secret check, read stamp ──> services of the leader
//!                             retry
//! ```
//!
//! The layers that check the secret and read the stamp are in [`roost_cluster::rpc`]. A call's body is neither read nor
//! charged to the memory budget until its caller is authenticated; `anonymous` serves calls without a password.

mod active_call;
mod anonymous;
mod audit;
mod bypass;
mod checks;
mod decompress;
mod detached;
mod dispatch;
mod etcd;
mod footprint;
mod forward;
mod import_gate;
mod json;
mod layer;
mod leader_hint;
mod metered;
mod methods;
mod peer_timing;
mod permits;
mod proxied;
mod recording;
mod redirect;
mod reply_status;
mod rest;
mod rest_checks;
mod rest_names;
mod revocation;
mod roles;
mod s2;
mod search_vectors;
mod state;
#[cfg(test)]
mod tests;
mod unary;
mod uncounted_searches;
mod unsupported;
mod until_shutdown;
mod wait_policy;
mod written_rows;

pub use active_call::ListenerKind;
pub use audit::DenialLog;
#[cfg(test)]
pub(super) use import_gate::ALLOWED_PREFIXES;
pub use import_gate::{ImportGate, ImportStage};
pub use json::{JsonGateway, JsonLayer};
pub use layer::{IngressLayer, PeerGateLayer};
pub use methods::{EtcdCallKind, MethodInfo, MethodRegistry, MethodRoute, MethodTableError};
pub use peer_timing::PeerTimingLayer;
pub use revocation::RevocationLayer;
pub use state::{ClientListenerDeps, Ingress};
