//! End-to-end tests of authentication and authorization through every node.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost_state_machine::pb::access::access_client::AccessClient;
use roost_state_machine::pb::access::{ExplainRequest, Grant, ListGrantsRequest, SetConditionRequest};

use super::*;

async fn cluster_with_auth() -> Vec<TestNode> {
    with_root(cluster_with_security(None, authorization()).await).await
}

pub(super) fn authorization() -> SecurityConfig {
    SecurityConfig { authorization_enabled: true, bcrypt_cost: 4, ..SecurityConfig::default() }
}

pub(super) async fn with_root(nodes: Vec<TestNode>) -> Vec<TestNode> {
    // Wait for the leader to create the root user.
    let deadline = Instant::now() + Duration::from_secs(20);
    while nodes[0].milvus().await.get_version(as_user("root", "Milvus", GetVersionRequest {})).await.is_err() {
        assert!(Instant::now() < deadline, "root does not come");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    nodes
}

pub(super) fn as_user<T>(user: &str, password: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let token = BASE64_STANDARD.encode(format!("{user}:{password}"));
    request.metadata_mut().insert("authorization", MetadataValue::try_from(token).unwrap());
    request
}

pub(super) fn as_root<T>(message: T) -> Request<T> {
    as_user("root", "Milvus", message)
}

fn role(name: &str) -> Option<RoleEntity> {
    Some(RoleEntity { name: name.into(), description: String::new() })
}

pub(super) async fn create_alice(node: &TestNode) {
    let mut client = node.milvus().await;
    let password = BASE64_STANDARD.encode("password");
    let user = CreateCredentialRequest { username: "alice".into(), password, ..Default::default() };
    assert_eq!(client.create_credential(as_root(user)).await.unwrap().into_inner().code, 0);
    let entity = CreateRoleRequest { entity: role("writer"), ..Default::default() };
    assert_eq!(client.create_role(as_root(entity)).await.unwrap().into_inner().code, 0);
    let bind = OperateUserRoleRequest { username: "alice".into(), role_name: "writer".into(), ..Default::default() };
    assert_eq!(client.operate_user_role(as_root(bind)).await.unwrap().into_inner().code, 0);
}

pub(super) fn grant(operation: OperatePrivilegeType) -> OperatePrivilegeV2Request {
    let privilege = Some(PrivilegeEntity { name: "DatabaseAdmin".into() });
    OperatePrivilegeV2Request {
        role: role("writer"),
        grantor: Some(GrantorEntity { user: None, privilege }),
        r#type: operation.into(),
        db_name: "default".into(),
        collection_name: "*".into(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_checks_calls_and_ignores_forged_stamps() {
    let nodes = cluster_with_auth().await;
    create_alice(&nodes[1]).await;
    for (index, node) in nodes.iter().enumerate() {
        let mut client = node.milvus().await;
        let refused = client.create_collection(new_collection("c")).await.unwrap_err();
        assert_eq!((refused.code(), refused.message()), (Code::Unauthenticated, "missing authorization in header"));
        // Forged call metadata does not help either.
        let mut claimed = Request::new(new_collection("c"));
        for (key, value) in [("roost-request", "9.9.9.9"), ("roost-principal", "cm9vdA=="), ("roost-source", "x")] {
            claimed.metadata_mut().insert(key, MetadataValue::from_static(value));
        }
        assert_eq!(client.create_collection(claimed).await.unwrap_err().code(), Code::Unauthenticated);
        let denied = client.create_collection(as_user("alice", "password", new_collection("c"))).await.unwrap_err();
        let text = "PrivilegeCreateCollection: permission deny to alice in the `default` database";
        assert_eq!((denied.code(), denied.message()), (Code::PermissionDenied, text));
        // A grant made through another node is valid here, and so is its revocation.
        let mut other = nodes[(index + 1) % nodes.len()].milvus().await;
        for (operation, allowed) in [(OperatePrivilegeType::Grant, true), (OperatePrivilegeType::Revoke, false)] {
            assert_eq!(other.operate_privilege_v2(as_root(grant(operation))).await.unwrap().into_inner().code, 0);
            let name = format!("c{index}");
            let asked = client.create_collection(as_user("alice", "password", new_collection(&name))).await;
            assert_eq!(
                asked.map(|reply| reply.into_inner().code).map_err(|status| status.code()),
                if allowed { Ok(0) } else { Err(Code::PermissionDenied) }
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_show_only_collections_visible_to_the_user() {
    let nodes = cluster_with_auth().await;
    create_alice(&nodes[0]).await;
    let mut client = nodes[1].milvus().await;
    for name in ["books", "maps"] {
        assert_eq!(client.create_collection(as_root(new_collection(name))).await.unwrap().into_inner().code, 0);
    }
    let privilege = Some(PrivilegeEntity { name: "CollectionReadOnly".into() });
    let request = OperatePrivilegeV2Request {
        grantor: Some(GrantorEntity { user: None, privilege }),
        collection_name: "maps".into(),
        ..grant(OperatePrivilegeType::Grant)
    };
    assert_eq!(client.operate_privilege_v2(as_root(request)).await.unwrap().into_inner().code, 0);
    let mut client = nodes[2].milvus().await;
    // The first listing is read from the tables, and the next comes from memory.
    for _ in 0..2 {
        let list =
            client.show_collections(as_user("alice", "password", ShowCollectionsRequest::default())).await.unwrap();
        assert_eq!(list.into_inner().collection_names, ["maps"]);
        let all = client.show_collections(as_root(ShowCollectionsRequest::default())).await.unwrap();
        assert_eq!(all.into_inner().collection_names.len(), 2);
    }
    let mut described = async |name: &str| {
        let reply = client.describe_collection(as_user("alice", "password", describe(name))).await.unwrap();
        reply.into_inner().status.unwrap()
    };
    assert_eq!(described("maps").await.code, 0);
    let refused = described("books").await;
    let text = "not allowed to access collection, collection name: books: privilege not permitted";
    assert_eq!((refused.code, refused.reason.as_str()), (1401, text));
    let names = ["maps", "books", "gone"].map(str::to_owned).to_vec();
    let batch = BatchDescribeCollectionRequest { collection_name: names, ..Default::default() };
    let all = client.batch_describe_collection(as_user("alice", "password", batch.clone())).await.unwrap().into_inner();
    let codes = |all: BatchDescribeCollectionResponse| -> Vec<i32> {
        // The status of a missing collection sets only the legacy `error_code`.
        let code = |status: common::Status| if status.code == 0 { status.error_code } else { status.code };
        all.responses.into_iter().map(|one| code(one.status.unwrap())).collect()
    };
    let missing = common::ErrorCode::CollectionNotExists.into();
    assert!(all.responses[1].schema.is_none());
    assert_eq!(codes(all), [0, 1401, missing]);
    assert_eq!(codes(client.batch_describe_collection(as_root(batch)).await.unwrap().into_inner()), [0, 0, missing]);
}

#[tokio::test(flavor = "multi_thread")]
async fn users_see_the_databases_that_concern_them() {
    let nodes = cluster_with_auth().await;
    create_alice(&nodes[0]).await;
    let mut client = nodes[1].milvus().await;
    for name in ["sales", "stock"] {
        let request = CreateDatabaseRequest { db_name: name.into(), ..Default::default() };
        assert_eq!(client.create_database(as_root(request)).await.unwrap().into_inner().code, 0);
    }
    let mut give = async |privilege: &str, database: &str| {
        let privilege = Some(PrivilegeEntity { name: privilege.into() });
        let grantor = Some(GrantorEntity { user: None, privilege });
        let db_name = database.to_owned();
        let collection_name = "*".to_owned();
        let request =
            OperatePrivilegeV2Request { grantor, db_name, collection_name, ..grant(OperatePrivilegeType::Grant) };
        assert_eq!(client.operate_privilege_v2(as_root(request)).await.unwrap().into_inner().code, 0);
    };
    give("DatabaseReadOnly", "sales").await;
    let mut client = nodes[2].milvus().await;
    let all = client.list_databases(as_user("alice", "password", ListDatabasesRequest::default())).await.unwrap();
    assert_eq!(all.into_inner().db_names, ["sales"]);
    let describe = |name: &str| DescribeDatabaseRequest { db_name: name.into(), ..Default::default() };
    let described =
        client.describe_database(as_user("alice", "password", describe("sales"))).await.unwrap().into_inner();
    assert_eq!(described.status.unwrap().code, 0);
    let all = client.list_databases(as_root(ListDatabasesRequest::default())).await.unwrap().into_inner();
    assert_eq!(all.db_names, ["default", "sales", "stock"]);
    // A user who may list databases everywhere sees all of them.
    give("ListDatabases", "*").await;
    let all = client.list_databases(as_user("alice", "password", ListDatabasesRequest::default())).await.unwrap();
    assert_eq!(all.into_inner().db_names.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_set_conditions_and_learn_why_one_is_rejected() {
    let nodes = cluster_with_auth().await;
    create_alice(&nodes[0]).await;
    let request = as_root(grant(OperatePrivilegeType::Grant));
    assert_eq!(nodes[0].milvus().await.operate_privilege_v2(request).await.unwrap().into_inner().code, 0);
    let mut operator = AccessClient::new(dial(&nodes[2].internal).await);
    let all = operator.list_grants(ListGrantsRequest { role: "writer".into() }).await.unwrap().into_inner().grants;
    assert_eq!((all.len(), all[0].privilege.as_str(), all[0].grantor.as_str()), (1, "DatabaseAdmin", "root"));
    let with =
        |condition: &str| SetConditionRequest { grant: Some(Grant { condition: condition.into(), ..all[0].clone() }) };
    let refused = operator.set_condition(with("usr == 'alice'")).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(refused.message().starts_with("the condition is refused: unknown variable usr"), "{refused}");
    operator.set_condition(with("address == '10.9.9.9'")).await.unwrap();
    let ask = |address: &str| ExplainRequest {
        user: "alice".into(),
        privilege: "CreateCollection".into(),
        address: address.into(),
        ..Default::default()
    };
    for (address, allowed) in [("10.9.9.9", true), ("10.9.9.8", false)] {
        let answer = operator.explain(ask(address)).await.unwrap().into_inner();
        assert_eq!((answer.allowed, answer.grants.len(), answer.grants[0].holds), (allowed, 1, allowed));
    }
    let denied = nodes[1].milvus().await.create_collection(as_user("alice", "password", new_collection("c"))).await;
    assert_eq!(denied.unwrap_err().code(), Code::PermissionDenied);
    operator.set_condition(with("address == '127.0.0.1'")).await.unwrap();
    let created = nodes[1].milvus().await.create_collection(as_user("alice", "password", new_collection("c"))).await;
    assert_eq!(created.unwrap().into_inner().code, 0);
}
