//! Obsolete calls, which get the same responses as from Milvus.

use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::milvus::{DummyRequest, DummyResponse, RegisterLinkResponse};

use super::Gateway;

/// Rejects a call that Milvus no longer serves, whatever its reply type.
pub(super) async fn retired<T>(reason: &str) -> Result<T, CallError> {
    Err(Rejection::Retired { reason: reason.to_owned() }.into())
}

impl Gateway {
    /// Old clients use this call as a connection test. It always fails here, because only a query could succeed, and
    /// queries need a proxy.
    pub(super) fn dummy(_request: &DummyRequest) -> DummyResponse {
        DummyResponse { response: "{\"status\": \"fail\"}".to_owned() }
    }

    pub(super) async fn register_link(&self) -> Result<RegisterLinkResponse, CallError> {
        Ok(RegisterLinkResponse { status: Some(common::Status::default()) })
    }
}
