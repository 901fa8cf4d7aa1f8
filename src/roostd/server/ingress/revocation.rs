//! Ends the streams of the internal and peer listeners when the secret or the login that admitted them is removed.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::Request;
use roost_cluster::peers::SECRET_KEY;
use roost_cluster::rpc::{AuthProof, Dispatch, HttpService, Middleware, call_local, remote_addr};
use tonic::Status;
use tonic::body::Body;

use super::methods::MethodInfo;
use super::reply_status::grpc_code;
use super::state::Ingress;
use super::until_shutdown::UntilShutdown;

/// Must run after the check of the secret, and before the ingress, which strips the secret from a request.
#[derive(Clone)]
pub struct RevocationLayer(pub Arc<Ingress>);

impl Middleware for RevocationLayer {
    fn handle(&self, inner: &impl HttpService, request: Request<Body>) -> Dispatch {
        let method = self.0.methods.get(request.uri().path());
        let Some(revocation) = method.and_then(|method| self.0.revocation(&request, method)) else {
            return Dispatch::Pass(request);
        };
        let reply = call_local(inner.clone(), request);
        Dispatch::Respond(Box::pin(async move {
            let response = reply.await;
            // An error must stay a reply without a body.
            if grpc_code(response.headers()) != 0 {
                return response;
            }
            response.map(|body| UntilShutdown::reply_until(revocation, body, revoked_error))
        }))
    }
}

impl Ingress {
    /// Returns the event that ends the reply to this request, if that is a stream.
    fn revocation(&self, request: &Request<Body>, method: MethodInfo) -> Option<BoxFuture<'static, ()>> {
        match request.extensions().get::<AuthProof>().filter(|_| method.server_streaming)? {
            AuthProof::Secret => {
                let token = request.headers().get(SECRET_KEY)?.as_bytes().to_vec();
                let secret = self.keyring.cluster.clone();
                Some(Box::pin(self.keyring.until(move || !secret.accepts(&token))))
            }
            AuthProof::Address => {
                let caller = remote_addr(request)?.ip().to_canonical();
                // Without `security.strict`, the caller may have no login to lose.
                let logins = self.clients.logins.clone().filter(|logins| logins.contains(caller))?;
                Some(Box::pin(self.keyring.until(move || !logins.contains(caller))))
            }
            AuthProof::None | AuthProof::Password | AuthProof::Milvus => None,
        }
    }
}

/// A caller that has the new secret reconnects after this error.
fn revoked_error() -> Status {
    Status::unavailable("the secret or password with which this stream was opened has been removed")
}
