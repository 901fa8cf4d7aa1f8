//! The `Ceilings` service (`proto/roost/access.proto`), by which operators limit single databases.

use roost_cluster::call::Call;
use roost_cluster::call_error::to_grpc;
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_milvus::quota::ceilings;
use roost_state_machine::pb::access::ceilings_server::Ceilings;
use roost_state_machine::pb::access::{ListCeilingsRequest, ListCeilingsResponse, SetCeilingsRequest};
use tonic::{Request, Response, Status};

#[derive(Clone)]
pub struct CeilingService(pub Metastore);

impl CeilingService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.access.v1.Ceilings",
        api: ApiKind::Internal,
        methods: &[MethodSpec::local("ListCeilings").unaudited().viewer(), MethodSpec::write("SetCeilings")],
    };
}

#[tonic::async_trait]
impl Ceilings for CeilingService {
    async fn list_ceilings(
        &self,
        request: Request<ListCeilingsRequest>,
    ) -> Result<Response<ListCeilingsResponse>, Status> {
        to_grpc(ceilings::list(&self.0, &Call::from_request(&request)?, request.into_inner().database).await)
    }

    async fn set_ceilings(
        &self,
        request: Request<SetCeilingsRequest>,
    ) -> Result<Response<ListCeilingsResponse>, Status> {
        to_grpc(ceilings::set(&self.0, &Call::from_request(&request)?, request.into_inner()).await)
    }
}
