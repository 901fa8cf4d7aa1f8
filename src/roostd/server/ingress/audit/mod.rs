//! The audit log: tracing events of the target `audit`, written by the node at which a call enters the cluster.
//!
//! - `scope`: the calls of the REST API that are audited
//! - `arguments`, `secrets`: a request as JSON, and what is removed from it
//! - `outcome`: how a call ended
//!
//! Every text from a caller is shortened and quoted, so it can forge neither a line nor a field.

mod arguments;
mod outcome;
mod scope;
mod secrets;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use http::request::Parts;
use prometheus_client::metrics::counter::Counter;
use prost::Message;
use prost_types::FileDescriptorSet;
use roost_core::access::AccessRequest;
use roost_core::cluster::call::Call;
use roost_core::cluster::peers::OPERATOR;
use roost_core::pb;
use roost_core::process::metrics::Metrics;
use roost_core::process::throttle::Throttle;
use roost_core::rpc::{Proof, fields};
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::methods::Method;
use arguments::Types;
use outcome::{Outcome, Pending};
use secrets::printable;

pub(super) use outcome::observed;
pub(super) use scope::is_rest_audited;
pub(super) use secrets::Secrets;

const NAME_BYTES_MAX: usize = 256;
const REASON_BYTES_MAX: usize = 1024;
const ARGUMENTS_BYTES_MAX: usize = 8 << 10;
/// Items of a list and bytes of a text. The first pair with which the arguments fit is used.
const DETAIL: [(usize, usize); 3] = [(64, 2048), (8, 256), (1, 256)];
/// A longer request of the REST API is not parsed. The proxy's call to its coordinator shows the arguments.
const REST_BYTES_MAX: usize = 64 << 10;

/// Lines about wrong passwords in each period: for one address, and for all.
const DENIAL_PERIOD: Duration = Duration::from_secs(10);
const DENIALS_PER_ADDRESS: u32 = 10;
const DENIALS_MAX: u32 = 100;

/// Makes the lines about callers that were authenticated, or need not be.
pub(super) struct Audit {
    types: Types,
}

/// A line without its outcome.
#[derive(Default)]
struct Entry {
    user: String,
    proof: Proof,
    source: String,
    method: String,
    database: String,
    object: String,
    arguments: String,
    secrets: Secrets,
}

/// A call with its whole request, or with none if it streams its requests.
#[derive(Clone, Copy)]
pub(super) struct Audited<'a> {
    pub method: Method,
    pub call: &'a Call,
    pub parts: &'a Parts,
    pub body: &'a [u8],
}

impl Audit {
    pub fn new() -> Result<Self, prost::DecodeError> {
        Ok(Audit { types: Types::of(&FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET)?) })
    }

    /// Begins the line of a call that is about to be executed. Returns `None` if the call leaves none.
    pub fn begin(&self, audited: Audited<'_>, asking: Option<&AccessRequest<'_>>) -> Option<Pending> {
        (audited.method.audited && is_on()).then(|| Pending::new(self.entry(audited, asking), Some(audited.method)))
    }

    /// Records a call for which its user lacks the privilege.
    pub fn denied(&self, audited: Audited<'_>, asking: Option<&AccessRequest<'_>>, status: &Status) {
        let outcome = Outcome { name: "denied", code: -(status.code() as i64), reason: status.message().to_owned() };
        self.entry(audited, asking).write(&outcome);
    }

    fn entry(&self, audited: Audited<'_>, asking: Option<&AccessRequest<'_>>) -> Entry {
        let Audited { method, call, parts, body } = audited;
        let operator = || parts.headers.get(OPERATOR).and_then(|name| name.to_str().ok()).unwrap_or_default();
        let user = if call.principal.is_empty() { operator() } else { &call.principal };
        let mut entry = Entry {
            user: name(user),
            proof: parts.extensions.get::<Proof>().copied().unwrap_or_default(),
            source: call.source.clone(),
            method: method_name(parts.uri.path()),
            database: name(asking.map_or("", |asking| asking.database)),
            object: name(asking.map_or("", AccessRequest::subject)),
            ..Entry::default()
        };
        // Other requests may contain rows.
        let message = fields::message(body).filter(|_| method.audited).unwrap_or_default();
        entry.show(|list_items| self.types.arguments(parts.uri.path(), message, list_items));
        entry
    }
}

/// Begins the line of a request of the REST API. `user` is empty if Roost has not verified one.
pub(super) fn begin_rest(user: &str, source: &str, path: &str, body: &[u8]) -> Option<Pending> {
    if !is_on() {
        return None;
    }
    let parsed = (body.len() <= REST_BYTES_MAX).then(|| serde_json::from_slice::<Value>(body).ok()).flatten();
    let arguments = parsed.filter(Value::is_object).unwrap_or_else(|| json!({}));
    let field = |key: &str| name(arguments[key].as_str().unwrap_or_default());
    let mut entry = Entry {
        user: name(user),
        proof: if user.is_empty() { Proof::None } else { Proof::Password },
        source: source.to_owned(),
        method: name(path),
        database: field("dbName"),
        object: field("collectionName"),
        ..Entry::default()
    };
    entry.show(|_| arguments.clone());
    Some(Pending::new(entry, None))
}

/// Writes an entry at this level.
macro_rules! audit_line {
    ($level:ident, $entry:ident, $outcome:ident, $proof:ident, $reason:ident) => {
        tracing::$level!(
            target: "audit",
            user = $entry.user.as_str(),
            proof = $proof,
            source = %$entry.source,
            method = $entry.method.as_str(),
            database = $entry.database.as_str(),
            object = $entry.object.as_str(),
            outcome = $outcome.name,
            code = $outcome.code,
            reason = $reason.as_str(),
            arguments = %$entry.arguments,
        )
    };
}

impl Entry {
    /// Sets the arguments. `arguments` returns them with a number of items in each list.
    fn show(&mut self, arguments: impl Fn(usize) -> Value) {
        for (list_items, text_bytes) in DETAIL {
            let mut value = arguments(list_items);
            self.secrets.clean(&mut value, text_bytes);
            self.arguments = value.to_string();
            if self.arguments.len() <= ARGUMENTS_BYTES_MAX {
                break;
            }
        }
        self.arguments = printable(&self.arguments, ARGUMENTS_BYTES_MAX);
    }

    fn write(&self, outcome: &Outcome) {
        let reason = self.secrets.scrub(&outcome.reason, REASON_BYTES_MAX);
        let proof = match self.proof {
            Proof::None => "none",
            Proof::Password => "password",
            Proof::Secret => "secret",
            Proof::Milvus => "milvus",
            Proof::Address => "address",
        };
        match outcome.name {
            "denied" => audit_line!(warn, self, outcome, proof, reason),
            _ => audit_line!(info, self, outcome, proof, reason),
        }
    }
}

/// Counts the callers of one listener whose password or secret is missing or wrong, and makes the lines about them.
/// Anybody can cause those, so their rate is limited.
pub struct Denials {
    lines: Throttle<Option<IpAddr>>,
    failures: Counter,
}

impl Denials {
    pub fn new(metrics: &Metrics, listener: &'static str) -> Self {
        let lines = Throttle::new(DENIAL_PERIOD, DENIALS_PER_ADDRESS, DENIALS_MAX);
        Denials { lines, failures: metrics.auth_failures(listener) }
    }

    /// `user` is the name that the caller claims.
    pub fn record(&self, user: &str, source: Option<SocketAddr>, path: &str, reason: &str) {
        self.failures.inc();
        self.log(user, source, path, reason);
    }

    /// A login also fails without a quorum, which is no failure of its caller.
    pub fn record_status(&self, user: &str, source: Option<SocketAddr>, path: &str, status: &Status) {
        if !matches!(status.code(), Code::Unavailable | Code::PermissionDenied) {
            self.failures.inc();
        }
        self.log(user, source, path, status.message());
    }

    fn log(&self, user: &str, source: Option<SocketAddr>, path: &str, reason: &str) {
        let Some(omitted) = self.lines.allow(source.map(|source| source.ip()), Instant::now()) else { return };
        tracing::warn!(
            target: "audit",
            user = name(user).as_str(),
            proof = "none",
            source = %source.map(|source| source.to_string()).unwrap_or_default(),
            method = method_name(path).as_str(),
            outcome = "denied",
            reason = printable(reason, REASON_BYTES_MAX).as_str(),
            omitted,
        );
    }
}

fn is_on() -> bool {
    tracing::enabled!(target: "audit", tracing::Level::INFO)
}

fn name(text: &str) -> String {
    printable(text, NAME_BYTES_MAX)
}

/// Returns the method of `/package.Service/Method`, and any other path as it is.
fn method_name(path: &str) -> String {
    name(path.rsplit_once('/').filter(|(service, _)| service.contains('.')).map_or(path, |(_, method)| method))
}
