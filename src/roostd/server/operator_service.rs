//! The calls that manage operators (`proto/roost/operators.proto`).

use roost_core::access::bcrypt_hash;
use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::grpc;
use roost_core::cluster::metastore::{Metastore, reply};
use roost_core::cluster::method_table::{Api, MethodTable, Row};
use roost_core::pb::access::operators_server::Operators;
use roost_core::pb::access::{
    ListOperatorsRequest, ListOperatorsResponse, ListedOperator, OperatorChange, OperatorChanged,
};
use roost_core::state::operator::{self, Change, ChangeOperator};
use roost_core::state::{Command, Reply};
use tonic::{Request, Response, Status};

type Answer<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub struct OperatorService(pub Metastore);

impl OperatorService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.access.v1.Operators",
        api: Api::Internal,
        rows: &[
            Row::here("ListOperators").unaudited().viewer(),
            Row::log("AddOperator"),
            Row::log("RemoveOperator"),
            Row::log("SetOperatorRole"),
            Row::log("SetOperatorPassword"),
            Row::log("SetOwnPassword").viewer(),
        ],
    };

    async fn change(&self, request: &Request<OperatorChange>, change: Change) -> Answer<OperatorChanged> {
        let command = Command::Operator(ChangeOperator { name: request.get_ref().name.clone(), change });
        grpc(self.0.propose(&Call::of(request)?, command, reply!(Reply::OperatorChanged => OperatorChanged {})).await)
    }
}

fn hash_in(request: &Request<OperatorChange>) -> Result<String, Status> {
    bcrypt_hash(&request.get_ref().password_hash).map(str::to_owned).map_err(|rejection| rejection.to_tonic())
}

#[tonic::async_trait]
impl Operators for OperatorService {
    async fn list_operators(&self, request: Request<ListOperatorsRequest>) -> Answer<ListOperatorsResponse> {
        let call = Call::of(&request)?;
        let listing = self.0.list(&call, |view| {
            let rows = operator::all(view.as_ref())?.into_iter();
            let operators = rows.map(|(name, row)| ListedOperator { name, role: row.role }).collect();
            Ok(ListOperatorsResponse { operators })
        });
        grpc(listing.await)
    }

    async fn add_operator(&self, request: Request<OperatorChange>) -> Answer<OperatorChanged> {
        self.change(&request, Change::Add { role: request.get_ref().role, password_hash: hash_in(&request)? }).await
    }

    async fn remove_operator(&self, request: Request<OperatorChange>) -> Answer<OperatorChanged> {
        self.change(&request, Change::Remove).await
    }

    async fn set_operator_role(&self, request: Request<OperatorChange>) -> Answer<OperatorChanged> {
        self.change(&request, Change::Role(request.get_ref().role)).await
    }

    async fn set_operator_password(&self, request: Request<OperatorChange>) -> Answer<OperatorChanged> {
        self.change(&request, Change::PasswordHash(hash_in(&request)?)).await
    }

    async fn set_own_password(&self, request: Request<OperatorChange>) -> Answer<OperatorChanged> {
        if Call::of(&request)?.operator() != Some(request.get_ref().name.as_str()) {
            return Err(Status::permission_denied("the password of another operator needs the role admin"));
        }
        self.set_operator_password(request).await
    }
}
