//! Enforces the roles of operators (Roost's admin accounts) on the internal listener and the `/management` routes.

use std::time::Instant;

use http::request::Parts;
use http::{Request, Response};
use roost_milvus::access::AuthenticatedOperator;
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::state::access::operator::Role;
use tonic::Status;
use tonic::body::Body;

use super::active_call::new_call;
use super::audit::CallRequest;
use super::methods::{MethodInfo, MethodRoute};
use super::state::Ingress;
use super::until_shutdown::UntilShutdown;
use crate::server::admission::deduct_elapsed;

/// The path prefix of health and reflection, which have no method specs.
const GRPC_PREFIX: &str = "/grpc.";
const UNCONFIRMED: &str = "this node has no quorum, so it cannot tell whether the account still exists, and gives it \
    only the rights of a viewer; use the cluster secret";

/// Whether the account must be revalidated with a quorum. A node's status must be readable without one.
fn must_confirm(method: MethodInfo) -> bool {
    method.route != MethodRoute::Local || method.role != Role::Viewer
}

impl Ingress {
    /// Returns the request if the operator may make it.
    pub(super) async fn authorize_operator(
        &self,
        operator: &AuthenticatedOperator,
        request: Request<Body>,
    ) -> Result<Request<Body>, Status> {
        self.ensure_attached()?;
        let Some(method) = self.methods.get(request.uri().path()) else {
            let role = if request.uri().path().starts_with(GRPC_PREFIX) { Role::Viewer } else { Role::Admin };
            return operator.require_role(role, "a method that this node does not know").map(|()| request);
        };
        let call = new_call(&request, method);
        let (mut parts, body) = request.into_parts();
        let name = parts.uri.path().rsplit('/').next().unwrap_or_default();
        if let Err(error) = operator.require_role(method.role, name).and_then(|()| self.check_confirmable(method)) {
            self.audit.record_denial(CallRequest { method, call: &call, parts: &parts, body: &[] }, None, &error);
            return Err(error);
        }
        // For unary calls, `confirm_operator` revalidates the account once the request has arrived.
        if (method.client_streaming || method.etcd.is_some()) && must_confirm(method) {
            let _phase = trace::enter(CallPhase::Authentication);
            let started = Instant::now();
            operator.ensure_current(call.deadline).await?;
            deduct_elapsed(&mut parts.headers, started);
        }
        Ok(Request::from_parts(parts, body))
    }

    /// Fails at once where a node-local call would wait in vain for the confirmation of its account.
    fn check_confirmable(&self, method: MethodInfo) -> Result<(), Status> {
        let is_cut_off = || self.health().is_some_and(|health| health.is_quorum_lost());
        if method.route == MethodRoute::Local && must_confirm(method) && is_cut_off() {
            return Err(Status::permission_denied(UNCONFIRMED));
        }
        Ok(())
    }

    /// Revalidates the operator's account after the request body has arrived, which a caller can delay indefinitely.
    pub(super) async fn confirm_operator(
        &self,
        parts: &Parts,
        method: MethodInfo,
        deadline: Instant,
    ) -> Result<(), Status> {
        let Some(operator) = parts.extensions.get::<AuthenticatedOperator>() else { return Ok(()) };
        if !must_confirm(method) {
            return if operator.has_changed() { Err(AuthenticatedOperator::changed_error()) } else { Ok(()) };
        }
        let _phase = trace::enter(CallPhase::Authentication);
        operator.revalidate(deadline).await
    }

    /// Fails an unconfirmed read if its own read barrier has brought this node a change of the account.
    pub(super) fn recheck_operator(
        operator: Option<&AuthenticatedOperator>,
        method: Option<MethodInfo>,
        response: Response<Body>,
    ) -> Response<Body> {
        let is_unconfirmed = method.is_some_and(|method| !must_confirm(method));
        if is_unconfirmed && operator.is_some_and(AuthenticatedOperator::has_changed) {
            return AuthenticatedOperator::changed_error().into_http();
        }
        response
    }

    /// Ends a stream when the account of its operator changes.
    pub(super) fn end_on_revocation(
        &self,
        operator: Option<AuthenticatedOperator>,
        path: &str,
        response: Response<Body>,
    ) -> Response<Body> {
        let is_stream = || self.methods.get(path).is_some_and(|method| method.server_streaming);
        let Some(operator) = operator.filter(|_| is_stream()) else { return response };
        response.map(|body| {
            UntilShutdown::reply_until(Box::pin(operator.changed()), body, AuthenticatedOperator::changed_error)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::methods::MethodRegistry;
    use super::*;

    /// Methods are audited if they change something or return secrets.
    #[test]
    fn a_viewer_changes_only_its_password_and_no_lower_role_touches_access() {
        let admin_words = ["Credential", "RBAC", "Operate", "SnapshotSave", "Log", "ChangeSettings", "SetOperator"];
        for (path, method) in
            MethodRegistry::for_tests().unwrap().iter().filter(|(_, method)| method.role < Role::Admin)
        {
            assert!(method.role > Role::Viewer || !method.audited || path.ends_with("/SetOwnPassword"), "{path}");
            assert!(!admin_words.iter().any(|word| path.contains(word)), "{path}");
            assert!(!path.contains("/Member") || path.ends_with("/MemberList"), "{path}");
        }
    }
}
