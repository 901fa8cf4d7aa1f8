//! A node that checks no users must not be a way around a proxy that does. Its clients could drop any collection, and
//! make themselves admins of that proxy.

use http::Request;
use roost_cluster::rpc::remote_addr;
use tonic::Status;
use tonic::body::Body;

use super::state::Ingress;

const BYPASS_REFUSED: &str = "Milvus' proxies check users, but this node of Roost does not, so it serves no clients; \
    set its security.authorization_enabled to true";

impl Ingress {
    pub(super) async fn is_bypass(&self) -> bool {
        match self.clients.data_plane.as_ref().filter(|_| self.clients.guard.is_none()) {
            Some(plane) => plane.proxies().demand().await_verdict().await,
            None => false,
        }
    }

    pub(super) fn refuse_bypass(&self, request: &Request<Body>) -> Status {
        self.user_denials.record("", remote_addr(request), request.uri().path(), BYPASS_REFUSED);
        Status::unauthenticated(BYPASS_REFUSED)
    }
}
