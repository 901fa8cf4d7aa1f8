//! The gRPC service that manages operators, Roost's own admin accounts (`proto/roost/operators.proto`).

use roost_cluster::call::Call;
use roost_cluster::call_error::to_grpc;
use roost_cluster::metastore::Metastore;
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_milvus::access::validate_bcrypt_hash;
use roost_state_machine::pb::access::operators_server::Operators;
use roost_state_machine::pb::access::{
    ListOperatorsRequest, ListOperatorsResponse, ListedOperator, OperatorChange, OperatorChanged,
};
use roost_state_machine::state::access::operator::{self, AccountChange, ChangeOperator};
use tonic::{Request, Response, Status};

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub struct OperatorService(pub Metastore);

impl OperatorService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.access.v1.Operators",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::local("ListOperators").unaudited().viewer(),
            MethodSpec::write("AddOperator"),
            MethodSpec::write("RemoveOperator"),
            MethodSpec::write("SetOperatorRole"),
            MethodSpec::write("SetOperatorPassword"),
            MethodSpec::write("SetOwnPassword").viewer(),
        ],
    };

    async fn change(&self, request: &Request<OperatorChange>, change: AccountChange) -> RpcResult<OperatorChanged> {
        let command = ChangeOperator { name: request.get_ref().name.clone(), change };
        to_grpc(self.0.propose(&Call::from_request(request)?, command).await.map(|_| OperatorChanged {}))
    }
}

fn password_hash(request: &Request<OperatorChange>) -> Result<String, Status> {
    validate_bcrypt_hash(&request.get_ref().password_hash).map(str::to_owned).map_err(|rejection| rejection.to_tonic())
}

#[tonic::async_trait]
impl Operators for OperatorService {
    async fn list_operators(&self, request: Request<ListOperatorsRequest>) -> RpcResult<ListOperatorsResponse> {
        let call = Call::from_request(&request)?;
        let listing = self.0.list(&call, |view| {
            let rows = operator::all(view.as_ref())?.into_iter();
            let operators = rows.map(|(name, row)| ListedOperator { name, role: row.role }).collect();
            Ok(ListOperatorsResponse { operators })
        });
        to_grpc(listing.await)
    }

    async fn add_operator(&self, request: Request<OperatorChange>) -> RpcResult<OperatorChanged> {
        self.change(
            &request,
            AccountChange::Add { role: request.get_ref().role, password_hash: password_hash(&request)? },
        )
        .await
    }

    async fn remove_operator(&self, request: Request<OperatorChange>) -> RpcResult<OperatorChanged> {
        self.change(&request, AccountChange::Remove).await
    }

    async fn set_operator_role(&self, request: Request<OperatorChange>) -> RpcResult<OperatorChanged> {
        self.change(&request, AccountChange::Role(request.get_ref().role)).await
    }

    async fn set_operator_password(&self, request: Request<OperatorChange>) -> RpcResult<OperatorChanged> {
        self.change(&request, AccountChange::PasswordHash(password_hash(&request)?)).await
    }

    async fn set_own_password(&self, request: Request<OperatorChange>) -> RpcResult<OperatorChanged> {
        if Call::from_request(&request)?.operator() != Some(request.get_ref().name.as_str()) {
            return Err(Status::permission_denied("the password of another operator needs the role admin"));
        }
        self.set_operator_password(request).await
    }
}
