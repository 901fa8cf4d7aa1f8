//! Holds operators to their roles, on the internal listener and behind the routes of `/management`.

use std::time::Instant;

use http::request::Parts;
use http::{Request, Response};
use roost_core::access::Operator;
use roost_core::state::operator::Role;
use roost_core::trace::{self, Phase};
use tonic::Status;
use tonic::body::Body;

use super::audit::Audited;
use super::dispatch::Ingress;
use super::methods::{Method, Route};
use super::until_shutdown::UntilShutdown;
use crate::server::admission::deduct_wait;

/// Health and reflection, which have no rows.
const OF_GRPC: &str = "/grpc.";

impl Ingress {
    /// Returns the request if the operator may make it.
    pub(super) async fn permit(&self, operator: &Operator, request: Request<Body>) -> Result<Request<Body>, Status> {
        self.check_may_vouch()?;
        let Some(method) = self.methods.get(request.uri().path()) else {
            let needed = if request.uri().path().starts_with(OF_GRPC) { Role::Viewer } else { Role::Admin };
            return operator.require(needed, "a method that this node does not know").map(|()| request);
        };
        let call = self.stamp(&request, method);
        let (mut parts, body) = request.into_parts();
        let name = parts.uri.path().rsplit('/').next().unwrap_or_default();
        if let Err(refusal) = operator.require(method.role, name) {
            self.audit.denied(Audited { method, call: &call, parts: &parts, body: &[] }, None, &refusal);
            return Err(refusal);
        }
        // Calls with one request are confirmed when that has arrived.
        if (method.client_streaming || method.etcd.is_some()) && self.must_confirm(method) {
            let _phase = trace::enter(Phase::Authentication);
            let began = Instant::now();
            operator.confirm(call.deadline).await?;
            deduct_wait(&mut parts.headers, began);
        }
        Ok(Request::from_parts(parts, body))
    }

    /// Without a quorum, operators still need what one node can do.
    fn must_confirm(&self, method: Method) -> bool {
        let has_quorum = self.health().is_some_and(|health| !health.without_quorum());
        method.route != Route::Here || (method.role != Role::Viewer && has_quorum)
    }

    /// Checks the account of an operator whose request has arrived. A caller can delay that for as long as it likes.
    pub(super) async fn confirm_operator(
        &self,
        parts: &Parts,
        method: Method,
        deadline: Instant,
    ) -> Result<(), Status> {
        let Some(operator) = parts.extensions.get::<Operator>() else { return Ok(()) };
        if !self.must_confirm(method) {
            return if operator.has_changed() { Err(Operator::changed_error()) } else { Ok(()) };
        }
        let _phase = trace::enter(Phase::Authentication);
        operator.confirm_again(deadline).await
    }

    /// Ends a stream when the account of its operator changes.
    pub(super) fn revocable(&self, operator: Option<Operator>, path: &str, response: Response<Body>) -> Response<Body> {
        let is_stream = || self.methods.get(path).is_some_and(|method| method.server_streaming);
        let Some(operator) = operator.filter(|_| is_stream()) else { return response };
        response.map(|body| UntilShutdown::reply_until(Box::pin(operator.changed()), body, Operator::changed_error))
    }
}

#[cfg(test)]
mod tests {
    use super::super::methods::Methods;
    use super::*;

    /// Methods are audited if they change something or return secrets.
    #[test]
    fn a_viewer_changes_only_its_password_and_no_lower_role_touches_access() {
        let of_admins = ["Credential", "RBAC", "Operate", "SnapshotSave", "Log", "ChangeSettings", "SetOperator"];
        for (path, method) in Methods::known().unwrap().iter().filter(|(_, method)| method.role < Role::Admin) {
            assert!(method.role > Role::Viewer || !method.audited || path.ends_with("/SetOwnPassword"), "{path}");
            assert!(!of_admins.iter().any(|word| path.contains(word)), "{path}");
            assert!(!path.contains("/Member") || path.ends_with("/MemberList"), "{path}");
        }
    }
}
