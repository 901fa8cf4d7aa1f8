//! Every node accepts every call. The ingress, on the client and internal listeners, stamps a call. If the call needs
//! the leader, the ingress forwards it to the leader's peer listener, byte for byte. There the call is executed, or
//! rejected with a mark that requests another attempt. It is never forwarded again.
//!
//! ```text
//! client ──> secret check ──> ingress ──┬──────────────────────> services of this node
//!                             strip,    │ leader elsewhere
//!                             stamp,    └──> peer listener: secret check, read stamp ──> services of the leader
//!                             retry
//! ```
//!
//! The layers that check the secret and read the stamp are in [`roost_core::rpc`]. A call uses no budget, and its body
//! is not read, until its caller is authenticated; `anonymous` serves the calls that need no password.

mod anonymous;
mod audit;
mod budgets;
mod checked;
mod dispatch;
mod etcd;
mod following;
mod footprint;
mod forward;
mod import_gate;
mod inflate;
mod json;
mod layer;
mod leader_hint;
mod metered;
mod methods;
mod patience;
mod peer_timing;
mod proxied;
mod recorded;
mod redirect;
mod reply_status;
mod rest;
mod roles;
mod s2;
#[cfg(test)]
mod tests;
mod unary;
mod unserved;
mod until_shutdown;

pub use audit::Denials;
pub use dispatch::{ForClients, Ingress, Side};
#[cfg(test)]
pub(super) use import_gate::ADMITTED;
pub use import_gate::{ImportGate, PeerGateLayer, Stage};
pub use json::{JsonGateway, JsonLayer};
pub use layer::IngressLayer;
pub use methods::{EtcdCall, Method, Methods, MethodsError, Route};
pub use peer_timing::PeerTimingLayer;
