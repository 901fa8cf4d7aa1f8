//! The Lock service. The oldest key under a lock's name holds the lock, as long as the key's lease lives.

use roost_core::cluster::call::Call;
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::pb::etcd::api::DeleteRangeRequest;
use roost_core::pb::etcd::lock::lock_server::Lock;
use roost_core::pb::etcd::lock::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

use super::lock_queue::{LockQueue, Missed, as_client, step};
use super::setting_keys;

/// The error for a waiter whose own key is gone, because its lease ended.
const EXPIRED: &str = "mutex: session is expired";

/// Implements etcd's Lock service.
#[derive(Clone)]
pub struct LockService {
    locks: LockQueue,
}

impl LockService {
    pub fn new(locks: LockQueue) -> Self {
        LockService { locks }
    }
}

impl LockService {
    pub const METHODS: MethodTable = MethodTable {
        service: "v3lockpb.Lock",
        api: Api::Etcd,
        rows: &[Row::here("Lock").unaudited().waits().for_milvus(), Row::here("Unlock").unaudited().for_milvus()],
    };
}

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        setting_keys::check(&request)?;
        let call = Call::of(&request)?;
        let LockRequest { name, lease } = request.into_inner();
        let lease = self.locks.lease(&call, lease).await?;
        let place = self.locks.queue(&call, &name, lease, Vec::new()).await?;
        let held = self.locks.hold(&call, &place);
        let missed = match self.locks.wait(&call, &name, &place).await {
            Ok(waited) => {
                held.keep();
                return Ok(Response::new(LockResponse { header: waited.or(place.header), key: place.key }));
            }
            Err(missed) => missed,
        };
        held.withdraw().await;
        Err(match missed {
            Missed::KeyGone => Status::unknown(EXPIRED),
            Missed::Failed(status) => status,
        })
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        setting_keys::check(&request)?;
        let call = step(&Call::of(&request)?);
        let delete = DeleteRangeRequest { key: request.into_inner().key, ..Default::default() };
        let deleted = self.locks.keyspace.delete_range(&call, delete).await.map_err(as_client)?;
        Ok(Response::new(UnlockResponse { header: deleted.header }))
    }
}
