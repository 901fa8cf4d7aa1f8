//! The audit log: tracing events of the target `audit`, one for each call that was denied and each call that writes to
//! the log. With `log.format: json` each is one JSON object; `log.level: audit=off` turns them off.

use tonic::Status;

use super::guard::AccessRequest;
use crate::cluster::call::Call;
use crate::cluster::call_error::CallError;
use crate::state::access::GrantKey;
use crate::state::name::shown;

/// Records a call that was denied.
pub fn denied(call: &Call, path: &str, asking: Option<&AccessRequest<'_>>, status: &Status) {
    tracing::warn!(
        target: "audit",
        user = %call.principal,
        source = %call.source,
        method = method(path),
        database = asking.map_or("", |asking| shown(asking.database)),
        object = asking.map_or("", |asking| shown(asking.subject())),
        outcome = "denied",
        reason = status.message(),
    );
}

/// Whether the log level lets the records of [`done`] through.
pub fn is_on() -> bool {
    tracing::enabled!(target: "audit", tracing::Level::INFO)
}

/// Records a call that was allowed, with its result: Milvus' code and text, or gRPC's code as a negative number.
pub fn done(call: &Call, path: &str, asking: &AccessRequest<'_>, code: i32, reason: &str) {
    tracing::info!(
        target: "audit",
        user = %call.principal,
        source = %call.source,
        method = method(path),
        database = shown(asking.database),
        object = shown(asking.subject()),
        outcome = if code == 0 { "done" } else { "refused" },
        code,
        reason,
    );
}

/// Records an operator's change of a grant's condition. These calls arrive at the internal listener, which does not
/// check callers.
pub fn condition_set(call: &Call, key: &GrantKey, condition: &str, outcome: Result<(), &CallError>) {
    let (outcome, reason) = match outcome {
        Ok(()) => ("done", String::new()),
        Err(failure) => ("refused", failure.to_string()),
    };
    tracing::info!(
        target: "audit",
        user = %call.principal,
        source = %call.source,
        method = "SetCondition",
        database = shown(&key.database),
        object = shown(&key.object),
        role = shown(&key.role),
        privilege = shown(&key.privilege),
        condition,
        outcome,
        reason,
    );
}

/// The method's name from `/package.Service/Method`.
fn method(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, method)| method)
}
