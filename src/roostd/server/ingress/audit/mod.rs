//! The audit log: tracing events of the target `audit`, written by the node at which a call enters the cluster.
//!
//! - `scope`: the calls of the REST API that are audited
//! - `arguments`, `secrets`: a request as JSON, and what is removed from it
//! - `outcome`: how a call ended
//!
//! All caller-supplied strings are truncated and quoted, so a caller cannot forge a log line or a field.

mod arguments;
mod outcome;
mod scope;
mod secrets;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use arguments::RequestSchemas;
use http::request::Parts;
use outcome::{AuditOutcome, PendingAudit};
use prometheus_client::metrics::counter::Counter;
use prost::Message;
use prost_types::FileDescriptorSet;
use roost_cluster::call::Call;
use roost_cluster::peers::OPERATOR_KEY;
use roost_cluster::rpc::{AuthProof, fields};
use roost_milvus::access::AccessRequest;
use roost_platform::process::metrics::Metrics;
use roost_platform::process::throttle::LogThrottle;
use roost_state_machine::pb;
use secrets::printable;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::methods::MethodInfo;

pub(super) use outcome::audit_response;
pub(super) use scope::is_rest_audited;
pub(super) use secrets::AuditRedactor;

const NAME_BYTES_MAX: usize = 256;
const REASON_BYTES_MAX: usize = 1024;
const ARGUMENTS_BYTES_MAX: usize = 8 << 10;
/// Pairs of (items per list, bytes per string). The first pair that makes the arguments fit is used.
const TRUNCATION_LEVELS: [(usize, usize); 3] = [(64, 2048), (8, 256), (1, 256)];
/// Larger REST requests are not parsed. Their arguments are logged with the proxy's call to the coordinator.
const REST_BYTES_MAX: usize = 64 << 10;

/// Rate limits for logging authentication failures: lines per period for one address, and in total.
const DENIAL_PERIOD: Duration = Duration::from_secs(10);
const DENIALS_PER_ADDRESS: u32 = 10;
const DENIALS_MAX: u32 = 100;

/// Writes the audit entries of callers that are authenticated or need no authentication.
pub(super) struct AuditLog {
    types: RequestSchemas,
}

/// An audit entry without its outcome.
#[derive(Default)]
struct Entry {
    user: String,
    proof: AuthProof,
    source: String,
    method: String,
    database: String,
    object: String,
    arguments: String,
    secrets: AuditRedactor,
}

/// A call with its buffered request. The body is empty for a client-streaming call.
#[derive(Clone, Copy)]
pub(super) struct CallRequest<'a> {
    pub method: MethodInfo,
    pub call: &'a Call,
    pub parts: &'a Parts,
    pub body: &'a [u8],
}

impl AuditLog {
    pub fn new() -> Result<Self, prost::DecodeError> {
        Ok(AuditLog { types: RequestSchemas::new(&FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET)?) })
    }

    /// Starts the entry of a call that is about to run. Returns `None` if the call is not audited.
    pub fn begin(&self, request: CallRequest<'_>, access: Option<&AccessRequest<'_>>) -> Option<PendingAudit> {
        (request.method.audited && is_enabled())
            .then(|| PendingAudit::new(self.build_entry(request, access), Some(request.method)))
    }

    /// Records a call for which its user lacks the privilege.
    pub fn record_denial(&self, request: CallRequest<'_>, access: Option<&AccessRequest<'_>>, status: &Status) {
        let outcome =
            AuditOutcome { name: "denied", code: -(status.code() as i64), reason: status.message().to_owned() };
        self.build_entry(request, access).write(&outcome);
    }

    fn build_entry(&self, request: CallRequest<'_>, access: Option<&AccessRequest<'_>>) -> Entry {
        let CallRequest { method, call, parts, body } = request;
        let operator = || parts.headers.get(OPERATOR_KEY).and_then(|name| name.to_str().ok()).unwrap_or_default();
        let user = if call.principal.is_empty() { operator() } else { &call.principal };
        let mut entry = Entry {
            user: sanitize(user),
            proof: parts.extensions.get::<AuthProof>().copied().unwrap_or_default(),
            source: call.source.clone(),
            method: method_name(parts.uri.path()),
            database: sanitize(access.map_or("", |access| access.database)),
            object: sanitize(access.map_or("", AccessRequest::subject)),
            ..Entry::default()
        };
        // The requests of unaudited methods may contain user rows, so they are not logged.
        let message = fields::unframe(body).filter(|_| method.audited).unwrap_or_default();
        entry.set_arguments(|list_limit| self.types.arguments(parts.uri.path(), message, list_limit));
        entry
    }
}

/// Starts the entry of a REST request. `user` is empty if Roost has not authenticated the caller.
pub(super) fn begin_rest(user: &str, source: &str, path: &str, body: &[u8]) -> Option<PendingAudit> {
    if !is_enabled() {
        return None;
    }
    let parsed = (body.len() <= REST_BYTES_MAX).then(|| serde_json::from_slice::<Value>(body).ok()).flatten();
    let arguments = parsed.filter(Value::is_object).unwrap_or_else(|| json!({}));
    let field = |key: &str| sanitize(arguments[key].as_str().unwrap_or_default());
    let mut entry = Entry {
        user: sanitize(user),
        proof: if user.is_empty() { AuthProof::None } else { AuthProof::Password },
        source: source.to_owned(),
        method: sanitize(path),
        database: field("dbName"),
        object: field("collectionName"),
        ..Entry::default()
    };
    entry.set_arguments(|_| arguments.clone());
    Some(PendingAudit::new(entry, None))
}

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
    /// Stores the redacted arguments. `arguments` renders them with the given limit on items per list.
    fn set_arguments(&mut self, arguments: impl Fn(usize) -> Value) {
        for (list_limit, text_bytes) in TRUNCATION_LEVELS {
            let mut value = arguments(list_limit);
            self.secrets.redact_json(&mut value, text_bytes);
            self.arguments = value.to_string();
            if self.arguments.len() <= ARGUMENTS_BYTES_MAX {
                break;
            }
        }
        self.arguments = printable(&self.arguments, ARGUMENTS_BYTES_MAX);
    }

    fn write(&self, outcome: &AuditOutcome) {
        let reason = self.secrets.scrub(&outcome.reason, REASON_BYTES_MAX);
        let proof = match self.proof {
            AuthProof::None => "none",
            AuthProof::Password => "password",
            AuthProof::Secret => "secret",
            AuthProof::Milvus => "milvus",
            AuthProof::Address => "address",
        };
        match outcome.name {
            "denied" => audit_line!(warn, self, outcome, proof, reason),
            _ => audit_line!(info, self, outcome, proof, reason),
        }
    }
}

/// Counts and logs one listener's authentication failures. Anybody can cause them, so logging is rate-limited.
pub struct DenialLog {
    throttle: LogThrottle<Option<IpAddr>>,
    failures: Counter,
}

impl DenialLog {
    pub fn new(metrics: &Metrics, listener: &'static str) -> Self {
        let throttle = LogThrottle::new(DENIAL_PERIOD, DENIALS_PER_ADDRESS, DENIALS_MAX);
        DenialLog { throttle, failures: metrics.auth_failures(listener) }
    }

    /// `user` is the name that the caller claims.
    pub fn record(&self, user: &str, source: Option<SocketAddr>, path: &str, reason: &str) {
        self.failures.inc();
        self.log(user, source, path, reason);
    }

    /// Always logs, but does not count errors unrelated to the credential, such as a lost quorum.
    pub fn record_status(&self, user: &str, source: Option<SocketAddr>, path: &str, status: &Status) {
        if !matches!(status.code(), Code::Unavailable | Code::PermissionDenied) {
            self.failures.inc();
        }
        self.log(user, source, path, status.message());
    }

    fn log(&self, user: &str, source: Option<SocketAddr>, path: &str, reason: &str) {
        let Some(omitted) = self.throttle.allow(source.map(|source| source.ip()), Instant::now()) else { return };
        tracing::warn!(
            target: "audit",
            user = sanitize(user).as_str(),
            proof = "none",
            source = %source.map(|source| source.to_string()).unwrap_or_default(),
            method = method_name(path).as_str(),
            outcome = "denied",
            reason = printable(reason, REASON_BYTES_MAX).as_str(),
            omitted,
        );
    }
}

fn is_enabled() -> bool {
    tracing::enabled!(target: "audit", tracing::Level::INFO)
}

fn sanitize(text: &str) -> String {
    printable(text, NAME_BYTES_MAX)
}

/// Returns the method of `/package.Service/Method`, and any other path as it is.
fn method_name(path: &str) -> String {
    sanitize(path.rsplit_once('/').filter(|(service, _)| service.contains('.')).map_or(path, |(_, method)| method))
}
