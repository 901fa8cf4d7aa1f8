//! The Lock service. The oldest key under a lock's name holds the lock, as long as the key's lease lives.

use roost_cluster::call::Call;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_state_machine::pb::etcd::api::DeleteRangeRequest;
use roost_state_machine::pb::etcd::lock::lock_server::Lock;
use roost_state_machine::pb::etcd::lock::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

use super::lock_queue::{LockQueue, LockWaitError, strip_code, sub_call};
use super::setting_keys;

/// The error for a waiter whose own key is gone, because its lease ended.
const EXPIRED: &str = "mutex: session is expired";

#[derive(Clone)]
pub struct LockService {
    locks: LockQueue,
}

impl LockService {
    pub fn new(locks: LockQueue) -> Self {
        LockService { locks }
    }

    pub const METHODS: MethodTable = MethodTable {
        service: "v3lockpb.Lock",
        api: ApiKind::Etcd,
        methods: &[
            MethodSpec::local("Lock").unaudited().blocking().allow_milvus_nodes(),
            MethodSpec::local("Unlock").unaudited().allow_milvus_nodes(),
        ],
    };
}

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        setting_keys::check(&request)?;
        let call = Call::from_request(&request)?;
        let LockRequest { name, lease } = request.into_inner();
        let lease = self.locks.lease(&call, lease).await?;
        let queued = self.locks.enqueue(&call, &name, lease, Vec::new()).await?;
        let guard = self.locks.guard(&call, &queued);
        let err = match self.locks.wait(&call, &name, &queued).await {
            Ok(header) => {
                guard.disarm();
                return Ok(Response::new(LockResponse { header: header.or(queued.header), key: queued.key }));
            }
            Err(err) => err,
        };
        guard.withdraw().await;
        Err(match err {
            LockWaitError::KeyGone => Status::unknown(EXPIRED),
            LockWaitError::Failed(status) => status,
        })
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        setting_keys::check(&request)?;
        let call = sub_call(&Call::from_request(&request)?);
        let delete = DeleteRangeRequest { key: request.into_inner().key, ..Default::default() };
        let deleted = self.locks.keyspace.delete_range(&call, delete).await.map_err(strip_code)?;
        Ok(Response::new(UnlockResponse { header: deleted.header }))
    }
}
