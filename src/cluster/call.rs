//! Stamps each call with its caller, request id and deadline at the node where it enters the cluster. A forwarded call
//! carries this stamp as metadata that only peers may send, and the stamp ends up in the Raft log entry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use roost_state_machine::limits;
pub use roost_state_machine::state::RequestId;
use roost_state_machine::state::access::STAND_IN_SUFFIX;
use roost_state_machine::state::engine::limits::REQUEST_WINDOW;

/// Maximum length of a principal in bytes. A longer user name is read as empty.
const PRINCIPAL_BYTES_MAX: usize = 256;

/// Prefix of an operator's principal. No client can forge it, because a user name ends at the first colon.
pub const OPERATOR_PREFIX: &str = "operator:";

/// Prefix of every metadata key that only peers may send.
pub const RESERVED_PREFIX: &str = "roost-";
/// The request id, as `node.boot.sequence.acked_below` in hexadecimal.
const REQUEST_HEADER: HeaderName = HeaderName::from_static("roost-request");
/// Base64 of the principal, because a user name may hold any text.
const PRINCIPAL_HEADER: HeaderName = HeaderName::from_static("roost-principal");
/// The address that the call came from.
const SOURCE_HEADER: HeaderName = HeaderName::from_static("roost-source");
/// gRPC's own deadline header.
const TIMEOUT_HEADER: HeaderName = HeaderName::from_static("grpc-timeout");

/// The stamp that the ingress, the middleware at a node's listeners, attaches to each call.
#[derive(Clone, Debug)]
pub struct Call {
    /// Set only for methods that write to the Raft log. Other calls cannot propose a command that needs a request id.
    pub request: Option<RequestId>,
    /// The user name that the client sent, or empty if it sent none. It is verified if authorization is on.
    pub principal: String,
    /// `ip:port` of the client, or the name of the caller inside this process.
    pub source: String,
    pub deadline: Instant,
}

impl Call {
    /// Writes the stamp and the remaining time into `headers`, replacing existing values.
    pub fn write_headers(&self, headers: &mut HeaderMap) {
        let RequestId { node, boot, sequence, acked_below } = self.request.unwrap_or_default();
        set_header(headers, REQUEST_HEADER, &format!("{node:x}.{boot:x}.{sequence:x}.{acked_below:x}"));
        set_header(headers, PRINCIPAL_HEADER, &BASE64_STANDARD.encode(&self.principal));
        set_header(headers, SOURCE_HEADER, &self.source);
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        set_header(headers, TIMEOUT_HEADER, &format!("{}m", remaining.as_millis().clamp(1, 99_999_999)));
    }

    /// Reads the stamp that [`Call::write_headers`] wrote. Returns `None` if it is missing or malformed.
    pub fn from_headers(headers: &HeaderMap) -> Option<Call> {
        let text = |name: &HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
        let mut numbers = text(&REQUEST_HEADER)?.split('.').map(|part| u64::from_str_radix(part, 16).ok());
        let mut next = || numbers.next().flatten();
        let request = RequestId { node: next()?, boot: next()?, sequence: next()?, acked_below: next()? }.non_zero();
        let principal = String::from_utf8(BASE64_STANDARD.decode(text(&PRINCIPAL_HEADER)?).ok()?).ok()?;
        let source = text(&SOURCE_HEADER)?.to_owned();
        Some(Call { request, principal, source, deadline: Instant::now() + effective_timeout(headers) })
    }
}

impl Call {
    /// Returns the operator's verified name, if the caller is an operator.
    pub fn operator(&self) -> Option<&str> {
        self.principal.strip_prefix(OPERATOR_PREFIX)
    }

    /// Returns the user name, if the caller is a Milvus user.
    pub fn user(&self) -> Option<&str> {
        Some(self.principal.as_str()).filter(|name| !name.is_empty() && self.operator().is_none())
    }

    /// Returns the time by which a handler must stop waiting, so that its reply arrives before the deadline.
    pub fn reply_deadline(&self) -> Instant {
        self.deadline.checked_sub(limits::REPLY_DEADLINE_MARGIN).unwrap_or(self.deadline)
    }

    /// Returns the stamp that the ingress attached. A call without one has bypassed every ingress.
    pub fn from_request<T>(request: &tonic::Request<T>) -> Result<Call, tonic::Status> {
        let missing = || tonic::Status::failed_precondition("this call did not enter through an ingress");
        request.extensions().get::<Call>().cloned().ok_or_else(missing)
    }
}

fn set_header(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}

/// Removes every `roost-*` key, so that outside callers can neither forge a stamp nor pass as a peer.
pub fn strip_reserved(headers: &mut HeaderMap) {
    let reserved: Vec<HeaderName> =
        headers.keys().filter(|key| key.as_str().starts_with(RESERVED_PREFIX)).cloned().collect();
    for key in reserved {
        headers.remove(key);
    }
}

/// Returns the caller's gRPC timeout, or else the default, capped at the server's maximum.
pub fn effective_timeout(headers: &HeaderMap) -> Duration {
    requested_timeout(headers).unwrap_or(limits::CALL_TIMEOUT_DEFAULT).min(limits::CALL_TIMEOUT_MAX)
}

pub fn requested_timeout(headers: &HeaderMap) -> Option<Duration> {
    headers.get(&TIMEOUT_HEADER).and_then(|value| value.to_str().ok()).and_then(parse_timeout)
}

/// Parses a `grpc-timeout` value: at most eight digits and a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(count * 3600)),
        "M" => Some(Duration::from_secs(count * 60)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

/// Returns the user in Milvus' `authorization` metadata, which is base64 of `user:password`. Returns an empty string if
/// the metadata is missing or malformed.
pub fn principal(headers: &HeaderMap) -> String {
    let decode = |text: &str| {
        let text = text.trim().trim_end_matches('=');
        let text = String::from_utf8(BASE64_STANDARD_NO_PAD.decode(text).ok()?).ok()?;
        let (user, _) = text.split_once(':')?;
        // A proxy passes on the name that it got from Roost.
        let user = user.strip_suffix(STAND_IN_SUFFIX).unwrap_or(user);
        let is_valid = user.len() <= PRINCIPAL_BYTES_MAX && !user.chars().any(char::is_control);
        is_valid.then(|| user.to_owned())
    };
    headers.get("authorization").and_then(|value| value.to_str().ok()).and_then(decode).unwrap_or_default()
}

/// Assigns this node's request ids, by which the state machine deduplicates retries, and tracks the open requests.
#[derive(Debug)]
pub struct RequestTracker {
    node: u64,
    boot: u64,
    open: Mutex<OpenSequences>,
}

#[derive(Debug, Default)]
struct OpenSequences {
    last: u64,
    sequences: BTreeSet<u64>,
}

/// Keeps a request id open. Dropping it promises that the call will not be sent again.
#[derive(Debug)]
pub struct OpenRequest {
    tracker: Arc<RequestTracker>,
    pub id: RequestId,
}

impl RequestTracker {
    /// `boot` is the boot id, which must differ for every start of this node.
    pub fn new(node: u64, boot: u64) -> Arc<Self> {
        Arc::new(RequestTracker { node, boot, open: Mutex::default() })
    }

    pub fn begin(self: &Arc<Self>) -> OpenRequest {
        let mut open = self.open.lock();
        open.last += 1;
        let sequence = open.last;
        open.sequences.insert(sequence);
        let acked_below = open.sequences.first().copied().unwrap_or(sequence);
        let id = RequestId { node: self.node, boot: self.boot, sequence, acked_below };
        OpenRequest { tracker: self.clone(), id }
    }
}

impl OpenRequest {
    /// Returns whether this request must be abandoned. The state machine stores a node's replies from its oldest open
    /// request on, and rejects new requests once it holds `REQUEST_WINDOW` of them.
    pub fn is_blocking_window(&self) -> bool {
        self.tracker.open.lock().last.saturating_sub(self.id.sequence) > REQUEST_WINDOW / 4
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.tracker.open.lock().sequences.remove(&self.id.sequence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_survives_a_round_trip_and_is_stripped_from_outside_calls() {
        let call = Call {
            request: Some(RequestId { node: 3, boot: 0xfeed, sequence: 17, acked_below: 16 }),
            principal: "größe:x".into(),
            source: "10.0.0.1:5555".into(),
            deadline: Instant::now() + Duration::from_secs(5),
        };
        let mut headers = HeaderMap::new();
        call.write_headers(&mut headers);
        let decoded = Call::from_headers(&headers).unwrap();
        assert_eq!(
            (decoded.request, &decoded.principal, &decoded.source),
            (call.request, &call.principal, &call.source)
        );
        let drift = decoded.deadline.max(call.deadline) - decoded.deadline.min(call.deadline);
        assert!(drift < Duration::from_millis(100));
        headers.insert("dbname", HeaderValue::from_static("kept"));
        strip_reserved(&mut headers);
        assert!(Call::from_headers(&headers).is_none());
        assert!(headers.contains_key("dbname"));
    }

    #[test]
    fn malformed_stamps_and_timeouts_are_rejected() {
        for text in ["", "1", "1.2.3", "x.1.2.3", "1.2.3.fffffffffffffffff"] {
            let mut headers = HeaderMap::new();
            Call { request: None, principal: String::new(), source: String::new(), deadline: Instant::now() }
                .write_headers(&mut headers);
            headers.insert(REQUEST_HEADER, HeaderValue::from_str(text).unwrap());
            assert!(Call::from_headers(&headers).is_none(), "{text}");
        }
        assert_eq!(parse_timeout("100m"), Some(Duration::from_millis(100)));
        assert_eq!(parse_timeout("2S"), Some(Duration::from_secs(2)));
        for text in ["", "S", "123456789S", "1x", "-1S", "1é"] {
            assert_eq!(parse_timeout(text), None, "{text}");
        }
    }

    #[test]
    fn the_principal_is_the_user_part() {
        let mut headers = HeaderMap::new();
        assert_eq!(principal(&headers), "");
        headers.insert("authorization", HeaderValue::from_str(&BASE64_STANDARD.encode("root:Milvus")).unwrap());
        assert_eq!(principal(&headers), "root");
        headers.insert("authorization", HeaderValue::from_static("!!!"));
        assert_eq!(principal(&headers), "");
    }

    #[test]
    fn acked_never_passes_an_open_request() {
        let requests = RequestTracker::new(1, 9);
        let a = requests.begin();
        let b = requests.begin();
        assert_eq!((a.id.sequence, b.id.sequence, b.id.acked_below), (1, 2, 1));
        drop(b);
        assert_eq!(requests.begin().id.acked_below, 1);
        drop(a);
        let c = requests.begin();
        assert_eq!((c.id.sequence, c.id.acked_below), (4, 4));
    }
}
