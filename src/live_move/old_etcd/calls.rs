//! The calls that the leader itself makes to the old etcd.

use std::time::Duration;

use prost::Message;
use roost_migration::source::pages::RangeReader;
use roost_state_machine::pb::etcd::api::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use roost_state_machine::pb::etcd::kv::KeyValue;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{Failure, OldEtcdClient};
use crate::forward::methods::{LEASE_LEASES, LEASE_REVOKE, LEASE_TIME_TO_LIVE, RANGE, TXN};

/// Milvus' own limit for a request.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

impl OldEtcdClient {
    /// Gives each endpoint a turn, and one more for an expired token.
    async fn call<A: Message + Default>(&self, path: &'static str, request: impl Message) -> Result<A, Status> {
        let message = request.encode_to_vec();
        let mut turns = self.settings.endpoints.len();
        loop {
            let attempt = timeout(CALL_TIMEOUT, self.attempt(path, &message)).await;
            match attempt.map_err(|_| Status::unavailable("no answer in time"))? {
                Ok(bytes) => return A::decode(bytes).map_err(|error| Status::internal(error.to_string())),
                Err(Failure::NotSent(_)) if turns > 0 => turns -= 1,
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    /// Reads under the root path, because the account may be restricted to it.
    pub async fn header(&self, root_path: &str) -> Result<ResponseHeader, Status> {
        let request = RangeRequest { key: format!("{root_path}/").into(), ..RangeRequest::default() };
        Ok(self.call::<RangeResponse>(RANGE, request).await?.header.unwrap_or_default())
    }

    pub async fn get(&self, key: Vec<u8>) -> Result<Option<KeyValue>, Status> {
        Ok(self.call::<RangeResponse>(RANGE, RangeRequest { key, ..RangeRequest::default() }).await?.kvs.pop())
    }

    /// Returns the new revision, if the comparisons held.
    pub async fn txn(&self, request: TxnRequest) -> Result<Option<i64>, Status> {
        let response: TxnResponse = self.call(TXN, request).await?;
        Ok(response.succeeded.then(|| response.header.unwrap_or_default().revision))
    }

    /// Returns none if the account may not list them.
    pub async fn leases(&self) -> Result<Vec<i64>, Status> {
        match self.call::<LeaseLeasesResponse>(LEASE_LEASES, LeaseLeasesRequest {}).await {
            Err(status) if status.code() == Code::PermissionDenied => Ok(Vec::new()),
            response => Ok(response?.leases.into_iter().map(|lease| lease.id).collect()),
        }
    }

    /// Returns the seconds that a lease was granted for, or `None` if it has ended.
    pub async fn granted_ttl(&self, id: i64) -> Result<Option<i64>, Status> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let response: LeaseTimeToLiveResponse = self.call(LEASE_TIME_TO_LIVE, request).await?;
        Ok(Some(response.granted_ttl).filter(|ttl_s| *ttl_s > 0))
    }

    /// Succeeds if the lease has ended already.
    pub async fn revoke(&self, id: i64) -> Result<(), Status> {
        match self.call::<LeaseRevokeResponse>(LEASE_REVOKE, LeaseRevokeRequest { id }).await {
            Err(status) if status.code() != Code::NotFound => Err(status),
            _ => Ok(()),
        }
    }
}

impl RangeReader for &OldEtcdClient {
    type Error = Status;

    async fn read_range(&mut self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.call(RANGE, request).await
    }

    fn is_too_large(status: &Status) -> bool {
        status.code() == Code::OutOfRange && status.message().contains("too large")
    }
}
