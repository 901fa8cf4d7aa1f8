//! The admin API for grants, their conditions, per-user collection limits, and passwords that overlap
//! (`proto/roost/access.proto`).

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use roost_cluster::call::Call;
use roost_cluster::call_error::{self, CallError};
use roost_cluster::method_table::{ApiKind, MethodSpec, MethodTable};
use roost_cluster::raft_node::RaftNode;
use roost_config::SecurityConfig;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::access::access_server::Access;
use roost_state_machine::pb::access::{
    CollectionUse, EndOverlapRequest, ExplainRequest, ExplainResponse, GetCollectionUseRequest, Grant,
    LimitCollectionsRequest, ListGrantsRequest, ListGrantsResponse, ListOverlapsRequest, ListOverlapsResponse, Overlap,
    RelevantGrant, RotatePasswordRequest, SetConditionRequest, SetConditionResponse,
};
use roost_state_machine::state::DEFAULT_DATABASE;
use roost_state_machine::state::access::LimitCollections;
use roost_state_machine::state::access::{ANY, AccessView, GrantKey, ObjectType, SetCondition};
use tonic::{Request, Response, Status};

use super::condition::{Condition, ConditionContext};
use super::explain::{MatchingGrant, explain};
use super::grants::{api_name, stored_name};
use super::policy::Permission;
use super::privilege::Privilege;
use super::{PolicyCache, RbacManager};

#[derive(Clone)]
pub struct GrantService {
    pub rbac: Arc<RbacManager>,
    pub policy: Arc<PolicyCache>,
    pub raft: Arc<dyn RaftNode>,
    pub security: Arc<SecurityConfig>,
}

impl GrantService {
    async fn collection_usage(&self, call: &Call, user: String) -> Result<CollectionUse, CallError> {
        let read = move |view: AccessView<'_>| {
            let limit = view.user(&user)?.ok_or_else(|| Rejection::invalid("user not found"))?.max_collections;
            Ok(CollectionUse { collections: view.user_collection_count(&user)?, user, limit })
        };
        self.rbac.read(call, read).await
    }

    async fn set_collection_limit(
        &self,
        call: &Call,
        request: LimitCollectionsRequest,
    ) -> Result<CollectionUse, CallError> {
        let LimitCollectionsRequest { user, limit } = request;
        self.rbac.propose(call, LimitCollections { user: user.clone(), limit }).await?;
        self.collection_usage(call, user).await
    }

    async fn rotate(&self, call: &Call, request: RotatePasswordRequest) -> Result<Overlap, CallError> {
        let user = request.user.clone();
        self.rbac.rotate_password(call, request).await?;
        let overlap = self.rbac.overlaps(call).await?.into_iter().find(|overlap| overlap.user == user);
        Ok(overlap.unwrap_or(Overlap { user, until_ms: None }))
    }

    async fn list(&self, call: &Call, role: String) -> Result<ListGrantsResponse, CallError> {
        let read = move |view: AccessView<'_>| {
            let roles = if role.is_empty() {
                view.roles(None, usize::MAX)?.into_iter().map(|(name, _)| name).collect()
            } else {
                vec![role]
            };
            let mut grants = Vec::new();
            for role in roles {
                let rows = view.role_grants(&role)?.into_iter();
                grants.extend(rows.map(|(key, row)| to_proto(key, row.grantor, row.condition)));
            }
            Ok(ListGrantsResponse { grants })
        };
        self.rbac.read(call, read).await
    }

    /// Must run on the leader.
    async fn set_condition(
        &self,
        call: &Call,
        request: SetConditionRequest,
    ) -> Result<SetConditionResponse, CallError> {
        let grant = request.grant.unwrap_or_default();
        let condition = grant.condition.clone();
        let key = to_grant_key(grant)?;
        if !condition.is_empty() {
            let invalid = |error| Rejection::invalid(format!("the condition is refused: {error}"));
            Condition::compile_strict(&condition).map_err(invalid)?;
        }
        self.rbac.propose(call, SetCondition { key, condition }).await?;
        Ok(SetConditionResponse {})
    }

    async fn explain(&self, call: &Call, request: ExplainRequest) -> Result<ExplainResponse, CallError> {
        let ExplainRequest { user, privilege: name, database, object, address, at_ms } = request;
        let privilege = super::explain::find_privilege(&name)?;
        let database = if database.is_empty() { DEFAULT_DATABASE } else { &database };
        let object = if object.is_empty() { ANY } else { &object };
        self.raft.read_barrier(call.deadline).await?;
        let policy = self.policy.current()?;
        let collection = match privilege.object_type() {
            ObjectType::User => None,
            ObjectType::Collection | ObjectType::Global => self.policy.resolve_alias(database, object),
        };
        let object = collection.as_deref().unwrap_or(object);
        let required = Permission { object_type: privilege.object_type(), privilege, database, object };
        let at = if at_ms == 0 { SystemTime::now() } else { UNIX_EPOCH + Duration::from_millis(at_ms) };
        let ctx = ConditionContext { user: &user, database, collection: object, address: &address, at };
        let explanation = explain(&policy, &user, &required, &ctx, self.security.root_should_bind_role);
        let relevant = |relevant: MatchingGrant| RelevantGrant {
            grant: Some(to_proto(relevant.key, String::new(), relevant.condition)),
            holds: relevant.holds,
        };
        let grants = explanation.grants.into_iter().map(relevant).collect();
        let depends_on_address = explanation.depends_on_address;
        Ok(ExplainResponse { allowed: explanation.allowed, depends_on_address, reason: explanation.reason, grants })
    }
}

impl GrantService {
    pub const METHODS: MethodTable = MethodTable {
        service: "roost.access.v1.Access",
        api: ApiKind::Internal,
        methods: &[
            MethodSpec::local("ListGrants").unaudited().viewer(),
            MethodSpec::write("SetCondition"),
            MethodSpec::local("Explain").unaudited().viewer(),
            MethodSpec::local("GetCollectionUse").unaudited().viewer(),
            MethodSpec::write("LimitCollections"),
            MethodSpec::write("RotatePassword"),
            MethodSpec::write("EndOverlap"),
            MethodSpec::local("ListOverlaps").unaudited().viewer(),
        ],
    };
}

#[tonic::async_trait]
impl Access for GrantService {
    async fn get_collection_use(
        &self,
        request: Request<GetCollectionUseRequest>,
    ) -> Result<Response<CollectionUse>, Status> {
        call_error::to_grpc(self.collection_usage(&Call::from_request(&request)?, request.into_inner().user).await)
    }

    async fn limit_collections(
        &self,
        request: Request<LimitCollectionsRequest>,
    ) -> Result<Response<CollectionUse>, Status> {
        call_error::to_grpc(self.set_collection_limit(&Call::from_request(&request)?, request.into_inner()).await)
    }

    async fn rotate_password(&self, request: Request<RotatePasswordRequest>) -> Result<Response<Overlap>, Status> {
        call_error::to_grpc(self.rotate(&Call::from_request(&request)?, request.into_inner()).await)
    }

    async fn end_overlap(&self, request: Request<EndOverlapRequest>) -> Result<Response<Overlap>, Status> {
        let call = Call::from_request(&request)?;
        let user = request.into_inner().user;
        let ended = self.rbac.end_overlap(&call, user.clone()).await;
        call_error::to_grpc(ended.map(|()| Overlap { user, until_ms: None }))
    }

    async fn list_overlaps(
        &self,
        request: Request<ListOverlapsRequest>,
    ) -> Result<Response<ListOverlapsResponse>, Status> {
        let overlaps = self.rbac.overlaps(&Call::from_request(&request)?).await;
        call_error::to_grpc(overlaps.map(|overlaps| ListOverlapsResponse { overlaps }))
    }

    async fn list_grants(&self, request: Request<ListGrantsRequest>) -> Result<Response<ListGrantsResponse>, Status> {
        call_error::to_grpc(self.list(&Call::from_request(&request)?, request.into_inner().role).await)
    }

    async fn set_condition(
        &self,
        request: Request<SetConditionRequest>,
    ) -> Result<Response<SetConditionResponse>, Status> {
        call_error::to_grpc(self.set_condition(&Call::from_request(&request)?, request.into_inner()).await)
    }

    async fn explain(&self, request: Request<ExplainRequest>) -> Result<Response<ExplainResponse>, Status> {
        call_error::to_grpc(self.explain(&Call::from_request(&request)?, request.into_inner()).await)
    }
}

fn to_proto(key: GrantKey, grantor: String, condition: String) -> Grant {
    Grant {
        privilege: api_name(&key.privilege).to_owned(),
        role: key.role,
        object_type: key.object_type.name().to_owned(),
        database: key.database,
        object: key.object,
        grantor,
        condition,
    }
}

fn to_grant_key(grant: Grant) -> Result<GrantKey, Rejection> {
    let Grant { role, object_type, database, object, privilege, .. } = grant;
    let default_type = || Privilege::from_name(&privilege).map_or(ObjectType::Global, Privilege::object_type);
    let unknown = || Rejection::invalid(format!("there is no object type {object_type}"));
    let kind = if object_type.is_empty() {
        default_type()
    } else {
        ObjectType::from_name(&object_type).ok_or_else(unknown)?
    };
    Ok(GrantKey { role, object_type: kind, database, object, privilege: stored_name(&privilege) })
}
