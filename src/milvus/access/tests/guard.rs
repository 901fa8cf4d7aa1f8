//! Authentication and authorization of calls.

use http::{HeaderMap, HeaderValue};
use prost::Message;
use roost_state_machine::state::access::{AccessCommand, GrantKey, ObjectType, SetCondition};
use roost_state_machine::state::catalog::alias::{AlterAlias, CreateAlias, DropAlias};
use roost_state_machine::state::{CreateCollection, Reply as StateReply};
use tonic::Code;

use super::*;
use crate::access::AccessRules;
use crate::access::guard::AccessRequest;

const SERVICE: &str = "/milvus.proto.milvus.MilvusService";

fn headers(user: &str, password: &str) -> HeaderMap {
    let token = HeaderValue::try_from(encode_password(&format!("{user}:{password}"))).unwrap();
    HeaderMap::from_iter([(http::header::AUTHORIZATION, token)])
}

impl Fixture {
    /// Returns the gRPC code and text if the call is denied.
    pub(super) async fn authorize(
        &self,
        user: &str,
        method: &str,
        message: impl Message,
    ) -> Result<(), (Code, String)> {
        self.authorize_in(user, "", method, message).await
    }

    async fn authorize_in(
        &self,
        user: &str,
        connection_database: &str,
        method: &str,
        message: impl Message,
    ) -> Result<(), (Code, String)> {
        let to_error = |status: tonic::Status| (status.code(), status.message().to_owned());
        let password = if user == "root" { "Milvus" } else { "password" };
        let mut headers = headers(user, password);
        headers.insert("dbname", HeaderValue::from_str(connection_database).unwrap());
        let call = call(user);
        let bytes = message.encode_to_vec();
        let caller = self.guard.authenticate(&headers, &call).await.map_err(to_error)?;
        let rules = AccessRules::load().unwrap();
        let rule = rules.get(&format!("{SERVICE}/{method}")).unwrap();
        let access = AccessRequest::new(rule, &bytes, &headers).unwrap();
        self.guard.authorize(&caller, &call, access).await.map_err(to_error)
    }

    pub(super) async fn run(&self, command: Command) -> StateReply {
        self.rbac.metastore.propose(&context(()).call, command).await.unwrap()
    }

    pub(super) async fn is_allowed(&self, user: &str, method: &str, message: impl Message) -> bool {
        match self.authorize(user, method, message).await {
            Ok(()) => true,
            Err((Code::PermissionDenied, _)) => false,
            Err(other) => panic!("{other:?}"),
        }
    }
}

fn describe(name: &str) -> DescribeCollectionRequest {
    DescribeCollectionRequest { collection_name: name.into(), ..Default::default() }
}

fn create_collection(database: &str) -> CreateCollectionRequest {
    CreateCollectionRequest { db_name: database.into(), collection_name: "c".into(), ..Default::default() }
}

fn insert(name: &str) -> InsertRequest {
    InsertRequest { collection_name: name.into(), ..Default::default() }
}

#[tokio::test]
async fn callers_without_a_valid_password_are_rejected() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    let error = async |headers: HeaderMap| {
        let status = fixture.guard.authenticate(&headers, &call("")).await.unwrap_err();
        assert_eq!(status.code(), Code::Unauthenticated);
        status.message().to_owned()
    };
    assert_eq!(error(HeaderMap::new()).await, "missing authorization in header");
    let wrong = "auth check failure, please check username and password are correct";
    assert_eq!(error(headers("alice", "wrong")).await, wrong);
    assert_eq!(error(headers("nobody", "password")).await, wrong);
    assert_eq!(error(headers("", "")).await, wrong);
    for _ in 0..2 {
        let caller = fixture.guard.authenticate(&headers("alice", "password"), &call("")).await.unwrap();
        assert_eq!(&*caller.name, "alice");
    }
}

#[tokio::test]
async fn changed_passwords_and_dropped_users_are_rejected_at_once() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    assert_eq!(fixture.authorize("alice", "ShowCollections", ShowCollectionsRequest::default()).await, Ok(()));
    let hash = bcrypt::hash("another", 4).unwrap();
    let info = roost_state_machine::pb::internal::CredentialInfo {
        username: "alice".into(),
        encrypted_password: hash,
        ..Default::default()
    };
    fixture.rbac.update_hashed(&context(info)).await.unwrap();
    assert_eq!(
        fixture.authorize("alice", "GetVersion", GetVersionRequest::default()).await.unwrap_err().0,
        Code::Unauthenticated
    );
    assert!(fixture.guard.authenticate(&headers("alice", "another"), &call("")).await.is_ok());
    let drop = DeleteCredentialRequest { username: "alice".into(), ..Default::default() };
    fixture.rbac.delete_credential(&context(drop)).await.unwrap();
    let again = fixture.guard.authenticate(&headers("alice", "another"), &call("")).await;
    assert_eq!(again.unwrap_err().code(), Code::Unauthenticated);
    // A new user with the same name and password.
    fixture.create_user("alice").await;
    assert_eq!(fixture.authorize("alice", "ShowCollections", ShowCollectionsRequest::default()).await, Ok(()));
}

#[tokio::test]
async fn a_collection_named_by_its_id_is_checked_by_name() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("reader", &["alice"]).await;
    let created = async |database: &str, name: &str| {
        let create = CreateCollection { database: database.into(), ..collection(name) };
        match fixture.run(Command::CreateCollection(create)).await {
            StateReply::CollectionCreated { collection_id, .. } => collection_id,
            other => panic!("{other:?}"),
        }
    };
    let books = created("", "books").await;
    let orders = created("sales", "orders").await;
    let by_id = |collection_id| ShowPartitionsRequest { collection_id, ..Default::default() };
    // A grant on a whole database does not cover other databases, whatever the connection's database is.
    fixture.grant("reader", "CollectionReadOnly", "default.*").await;
    assert!(fixture.is_allowed("alice", "ShowPartitions", by_id(books)).await);
    assert!(!fixture.is_allowed("alice", "ShowPartitions", by_id(orders)).await);
    // A grant on the collection suffices, whatever the connection's database is.
    fixture.grant("reader", "CollectionReadOnly", "sales.orders").await;
    assert!(fixture.is_allowed("alice", "ShowPartitions", by_id(orders)).await);
    assert_eq!(fixture.authorize_in("alice", "sales", "ShowPartitions", by_id(books)).await, Ok(()));
    // The name takes precedence over the id, as in the handlers.
    let both = ShowPartitionsRequest { collection_name: "maps".into(), ..by_id(orders) };
    assert_eq!(
        fixture.authorize_in("alice", "other", "ShowPartitions", both).await.unwrap_err().0,
        Code::PermissionDenied
    );
    assert!(fixture.is_allowed("alice", "ShowPartitions", by_id(12_345)).await, "nothing is there to be hidden");
}

#[tokio::test]
async fn requests_with_too_many_names_are_rejected() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("writer", &["alice"]).await;
    fixture.grant("writer", "CollectionReadWrite", "default.*").await;
    let flush = |count| FlushRequest { collection_names: vec!["books".into(); count], ..Default::default() };
    assert!(fixture.is_allowed("alice", "Flush", flush(65_536)).await);
    let refused = fixture.authorize("alice", "Flush", flush(65_537)).await.unwrap_err();
    assert_eq!(refused.0, Code::InvalidArgument);
    assert!(refused.1.starts_with("65537 names in one request"), "{}", refused.1);
}

/// Regression: the error text is sent in a header and quoted a database name of any length.
#[tokio::test]
async fn errors_quote_long_names_in_part() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    let denied =
        fixture.authorize("alice", "CreateCollection", create_collection(&"x".repeat(1 << 20))).await.unwrap_err();
    assert_eq!(denied.0, Code::PermissionDenied);
    assert!(denied.1.len() < 400, "{} bytes", denied.1.len());
}

#[tokio::test]
async fn a_dropped_user_lists_nothing_on_any_node() {
    let tables = Arc::default();
    let leader = SoloRaftNode::with_tables(1, Arc::clone(&tables));
    leader.lead(1);
    let fixture = fixture_on(leader, auth_enabled()).await;
    fixture.create_user("alice").await;
    assert_eq!(fixture.authorize("alice", "ListDatabases", ListDatabasesRequest::default()).await, Ok(()));
    let headers = headers("alice", "password");
    let caller = fixture.guard.authenticate(&headers, &call("alice")).await.unwrap();
    let drop = DeleteCredentialRequest { username: "alice".into(), ..Default::default() };
    fixture.rbac.delete_credential(&context(drop)).await.unwrap();
    // The user was authenticated on a node that had not applied the drop yet.
    let rules = AccessRules::load().unwrap();
    let rule = rules.get(&format!("{SERVICE}/ListDatabases")).unwrap();
    let access = AccessRequest::new(rule, &[], &headers).unwrap();
    let refused = fixture.guard.authorize(&caller, &call("alice"), access).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
}

#[tokio::test]
async fn an_address_is_the_same_through_either_kind_of_socket() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("writer", &["alice"]).await;
    fixture.grant("writer", "CollectionReadWrite", "default.books").await;
    let key = GrantKey {
        role: "writer".into(),
        object_type: ObjectType::Global,
        database: "default".into(),
        object: "books".into(),
        privilege: "PrivilegeGroupCollectionReadWrite".into(),
    };
    let condition = "address == '10.1.2.3' || address == '2001:db8::1'".to_owned();
    fixture.run(Command::Access(AccessCommand::SetCondition(SetCondition { key, condition }))).await;
    let headers = headers("alice", "password");
    let bytes = insert("books").encode_to_vec();
    let rules = AccessRules::load().unwrap();
    let rule = rules.get(&format!("{SERVICE}/Insert")).unwrap();
    for (source, allowed) in [
        ("10.1.2.3:5555", true),
        ("[::ffff:10.1.2.3]:5555", true),
        ("[2001:db8::1]:5555", true),
        ("10.1.2.4:5555", false),
        ("[::ffff:10.1.2.4]:5555", false),
    ] {
        let call = Call { source: source.into(), ..call("alice") };
        let caller = fixture.guard.authenticate(&headers, &call).await.unwrap();
        let access = AccessRequest::new(rule, &bytes, &headers).unwrap();
        assert_eq!(fixture.guard.authorize(&caller, &call, access).await.is_ok(), allowed, "{source}");
    }
}

#[tokio::test]
async fn granting_allows_and_revoking_denies() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("writer", &["alice"]).await;
    let denied = fixture.authorize("alice", "Insert", insert("books")).await.unwrap_err();
    let text = "PrivilegeInsert: permission deny to alice in the `default` database";
    assert_eq!(denied, (Code::PermissionDenied, text.to_owned()));
    assert!(fixture.is_allowed("root", "Insert", insert("books")).await);
    fixture.grant("writer", "CollectionReadWrite", "default.books").await;
    assert!(fixture.is_allowed("alice", "Insert", insert("books")).await);
    assert!(!fixture.is_allowed("alice", "Insert", insert("maps")).await);
    let denied = fixture.authorize_in("alice", "sales", "Insert", insert("books")).await.unwrap_err();
    assert_eq!(denied.1, "PrivilegeInsert: permission deny to alice in the `sales` database");
    fixture.operate(OperatePrivilegeType::Revoke, "writer", "CollectionReadWrite", "default.books").await.unwrap();
    assert!(!fixture.is_allowed("alice", "Insert", insert("books")).await);
}

#[tokio::test]
async fn the_database_comes_from_the_request_or_the_connection() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("owner", &["alice"]).await;
    fixture.grant("owner", "DatabaseAdmin", "sales.*").await;
    assert!(!fixture.is_allowed("alice", "CreateCollection", create_collection("")).await);
    assert!(fixture.is_allowed("alice", "CreateCollection", create_collection("sales")).await);
    assert_eq!(fixture.authorize_in("alice", "sales", "CreateCollection", create_collection("")).await, Ok(()));
    // The field of the request takes precedence, as in the handler.
    let denied = fixture.authorize_in("alice", "sales", "CreateCollection", create_collection("hr")).await.unwrap_err();
    assert_eq!(denied.1, "PrivilegeCreateCollection: permission deny to alice in the `hr` database");
}

/// Cluster-level calls are checked in the connection's database, not in the one that they create or grant on.
#[tokio::test]
async fn calls_about_databases_are_checked_in_the_connections_database() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("maker", &["alice"]).await;
    for privilege in ["CreateDatabase", "DropDatabase", "ManageOwnership", "AlterDatabase"] {
        fixture.grant("maker", privilege, "default.*").await;
    }
    let create = CreateDatabaseRequest { db_name: "sales".into(), ..Default::default() };
    let drop = DropDatabaseRequest { db_name: "sales".into(), ..Default::default() };
    assert!(fixture.is_allowed("alice", "CreateDatabase", create.clone()).await);
    assert!(fixture.is_allowed("alice", "DropDatabase", drop).await);
    for db_name in ["sales", "*", ""] {
        let grant = OperatePrivilegeV2Request { db_name: db_name.into(), ..Default::default() };
        assert!(fixture.is_allowed("alice", "OperatePrivilegeV2", grant).await, "{db_name}");
    }
    // The right to drop one database does not extend to others.
    fixture.grant("maker", "DropDatabase", "hr.*").await;
    let drop = DropDatabaseRequest { db_name: "sales".into(), ..Default::default() };
    let denied = fixture.authorize_in("alice", "hr", "DropDatabase", drop).await.unwrap_err();
    assert_eq!(denied.1, "PrivilegeDropDatabase: permission deny to alice in the `sales` database");
    let drop = DropDatabaseRequest { db_name: "hr".into(), ..Default::default() };
    assert_eq!(fixture.authorize_in("alice", "hr", "DropDatabase", drop).await, Ok(()));
    let denied = fixture.authorize_in("alice", "hr", "CreateDatabase", create).await.unwrap_err();
    assert_eq!(denied.1, "PrivilegeCreateDatabase: permission deny to alice in the `hr` database");
    // Calls on existing databases are checked in the named database.
    let alter = |db_name: &str| AlterDatabaseRequest { db_name: db_name.into(), ..Default::default() };
    assert!(fixture.is_allowed("alice", "AlterDatabase", alter("default")).await);
    assert!(!fixture.is_allowed("alice", "AlterDatabase", alter("sales")).await);
}

#[tokio::test]
async fn users_have_the_role_public_and_access_to_themselves() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_user("bob").await;
    fixture.create_role("reader", &["alice"]).await;
    assert!(fixture.is_allowed("alice", "DescribeCollection", describe("books")).await);
    let select = |name: &str| SelectUserRequest { user: Some(UserEntity { name: name.into() }), ..Default::default() };
    assert!(fixture.is_allowed("alice", "SelectUser", select("alice")).await);
    assert!(!fixture.is_allowed("alice", "SelectUser", select("bob")).await);
    assert!(!fixture.is_allowed("alice", "SelectUser", SelectUserRequest::default()).await);
    let update = |name: &str| UpdateCredentialRequest { username: name.into(), ..Default::default() };
    assert!(fixture.is_allowed("alice", "UpdateCredential", update("alice")).await);
    assert!(!fixture.is_allowed("alice", "UpdateCredential", update("root")).await);
    let grants = |role: &str| {
        let role = Some(RoleEntity { name: role.into(), description: String::new() });
        SelectGrantRequest { entity: Some(GrantEntity { role, ..Default::default() }), ..Default::default() }
    };
    for (role, is_allowed) in [("reader", true), ("public", true), ("admin", false)] {
        assert_eq!(fixture.is_allowed("alice", "SelectGrant", grants(role)).await, is_allowed, "{role}");
    }
    assert!(!fixture.is_allowed("bob", "SelectGrant", grants("reader")).await);
}

#[tokio::test]
async fn admins_may_do_everything_and_root_may_be_restricted() {
    let fixture = fixture(SecurityConfig { root_should_bind_role: true, ..auth_enabled() }).await;
    assert!(!fixture.is_allowed("root", "CreateCollection", create_collection("")).await);
    let bind = OperateUserRoleRequest { username: "root".into(), role_name: "admin".into(), ..Default::default() };
    fixture.rbac.operate_user_role(&context(bind)).await.unwrap();
    assert!(fixture.is_allowed("root", "CreateCollection", create_collection("")).await);
}

#[tokio::test]
async fn conditions_are_evaluated() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("writer", &["alice"]).await;
    fixture.grant("writer", "Insert", "default.books").await;
    let key = GrantKey {
        role: "writer".into(),
        object_type: ObjectType::Collection,
        database: "default".into(),
        object: "books".into(),
        privilege: "PrivilegeInsert".into(),
    };
    for (condition, is_allowed) in [
        ("address == '10.0.0.1'", true),
        ("address == '10.0.0.2'", false),
        ("user == 'alice' && database == 'default' && collection == 'books'", true),
        ("time < '00:00'", false),
        ("nonsense that an older release let through", false),
        ("", true),
    ] {
        let command = AccessCommand::SetCondition(SetCondition { key: key.clone(), condition: condition.into() });
        let call = context(()).call;
        fixture.rbac.propose(&call, command).await.unwrap();
        assert_eq!(fixture.is_allowed("alice", "Insert", insert("books")).await, is_allowed, "{condition}");
    }
}

#[tokio::test]
async fn a_changed_group_applies_without_reading_users_again() {
    let fixture = fixture(auth_enabled()).await;
    for (user, role) in [("alice", "writer"), ("bob", "reader")] {
        fixture.create_user(user).await;
        fixture.create_role(role, &[user]).await;
    }
    let group = || "g".to_owned();
    let create = CreatePrivilegeGroupRequest { group_name: group(), ..Default::default() };
    fixture.rbac.create_privilege_group(&context(create)).await.unwrap();
    let change = async |r#type: OperatePrivilegeGroupType, name: &str| {
        let privileges = vec![PrivilegeEntity { name: name.into() }];
        let group_name = group();
        let r#type = r#type.into();
        let request = OperatePrivilegeGroupRequest { group_name, privileges, r#type, ..Default::default() };
        fixture.rbac.operate_privilege_group(&context(request)).await.unwrap();
    };
    change(OperatePrivilegeGroupType::AddPrivilegesToGroup, "Load").await;
    fixture.grant("writer", "g", "default.*").await;
    fixture.grant("reader", "CollectionReadOnly", "default.*").await;
    let before = fixture.policy_cache.current().unwrap();
    assert!(!fixture.is_allowed("alice", "Insert", insert("books")).await);
    change(OperatePrivilegeGroupType::AddPrivilegesToGroup, "Insert").await;
    assert!(fixture.is_allowed("alice", "Insert", insert("books")).await);
    change(OperatePrivilegeGroupType::RemovePrivilegesFromGroup, "Insert").await;
    assert!(!fixture.is_allowed("alice", "Insert", insert("books")).await);
    let after = fixture.policy_cache.current().unwrap();
    let same = |user: &str| Arc::ptr_eq(before.user(user).unwrap(), after.user(user).unwrap());
    assert!(same("alice") && same("bob"));
}

/// If the role has more users than one Raft entry may update, the events do not list them individually.
#[tokio::test]
async fn a_dropped_role_is_revoked_from_all_users_at_once() {
    use roost_state_machine::state::engine::limits::BINDING_BATCH;

    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("writer", &["alice"]).await;
    for number in 0..BINDING_BATCH {
        let name = format!("user_{number}");
        let hash = bcrypt::hash("password", 4).unwrap();
        let info = roost_state_machine::pb::internal::CredentialInfo {
            username: name.clone(),
            encrypted_password: hash,
            ..Default::default()
        };
        fixture.rbac.create_hashed(&context(info)).await.unwrap();
        let bind = OperateUserRoleRequest { username: name, role_name: "writer".into(), ..Default::default() };
        fixture.rbac.operate_user_role(&context(bind)).await.unwrap();
    }
    fixture.grant("writer", "Insert", "default.books").await;
    assert!(fixture.is_allowed("alice", "Insert", insert("books")).await);
    let drop = DropRoleRequest { role_name: "writer".into(), force_drop: true, ..Default::default() };
    fixture.rbac.drop_role(&context(drop)).await.unwrap();
    assert!(!fixture.is_allowed("alice", "Insert", insert("books")).await);
    fixture.create_role("writer", &["user_1"]).await;
    fixture.grant("writer", "Insert", "default.books").await;
    assert!(!fixture.is_allowed("alice", "Insert", insert("books")).await);
    assert!(fixture.is_allowed("user_1", "Insert", insert("books")).await);
    // A policy that is read from scratch agrees.
    let read = PolicyCache::new(fixture.raft.clone(), Default::default()).current().unwrap();
    assert!(!read.user("alice").unwrap().has_role("writer") && read.user("user_1").unwrap().has_role("writer"));
}

#[tokio::test]
async fn another_nodes_changes_are_seen_after_its_answer() {
    let tables = Arc::default();
    let one = SoloRaftNode::with_tables(1, Arc::clone(&tables));
    let two = SoloRaftNode::with_tables(2, tables);
    one.lead(1);
    two.lead(1);
    let one = fixture_on(one, auth_enabled()).await;
    let two = fixture_on(two, auth_enabled()).await;
    assert_eq!(
        two.authorize("alice", "GetVersion", GetVersionRequest::default()).await.unwrap_err().0,
        Code::Unauthenticated
    );
    one.create_user("alice").await;
    one.create_role("writer", &["alice"]).await;
    for _ in 0..3 {
        assert!(!two.is_allowed("alice", "Insert", insert("books")).await);
        one.grant("writer", "Insert", "default.books").await;
        assert!(two.is_allowed("alice", "Insert", insert("books")).await);
        one.operate(OperatePrivilegeType::Revoke, "writer", "Insert", "default.books").await.unwrap();
    }
    // More events than the feed holds make the cache read the tables again.
    for number in 0..100 {
        one.operate(OperatePrivilegeType::Grant, "writer", "Insert", &format!("default.c{number}")).await.unwrap();
    }
    assert!(two.is_allowed("alice", "Insert", insert("c99")).await);
}

#[tokio::test]
async fn without_a_quorum_calls_that_need_a_privilege_are_denied() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    assert!(fixture.is_allowed("alice", "DescribeCollection", describe("books")).await);
    fixture.raft.follow(2, None);
    let refused = fixture.authorize("alice", "DescribeCollection", describe("books")).await.unwrap_err();
    assert_eq!(refused.0, Code::Unavailable);
    assert_eq!(fixture.authorize("alice", "GetVersion", GetVersionRequest::default()).await, Ok(()));
}

#[tokio::test]
async fn an_explanation_agrees_with_the_check_and_names_the_grants() {
    use crate::access::condition::ConditionContext;
    use crate::access::explain::explain;
    use crate::access::policy::Permission;
    use crate::access::privilege::Privilege;

    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("writer", &["alice"]).await;
    fixture.grant("writer", "CollectionReadWrite", "default.books").await;
    let authorize = |user: &str, privilege: &str, object: &str| {
        let policy = fixture.policy_cache.current().unwrap();
        let privilege = Privilege::from_name(privilege).unwrap();
        let required = Permission { object_type: privilege.object_type(), privilege, database: "default", object };
        let at = std::time::SystemTime::now();
        let around = ConditionContext { user, database: "default", collection: object, address: "::1", at };
        explain(&policy, user, &required, &around, false)
    };
    let yes = authorize("alice", "Insert", "books");
    assert_eq!((yes.allowed, yes.grants.len()), (true, 1));
    assert_eq!(yes.reason, "the role writer has CollectionReadWrite on default.books");
    let no = authorize("alice", "Insert", "maps");
    assert!(!no.allowed && no.grants.is_empty());
    assert_eq!(no.reason, "no role of alice has Insert on Collection default.maps, nor a group with it");
    let public = authorize("alice", "DescribeCollection", "maps");
    assert_eq!(public.reason, "everybody's role public has DescribeCollection on *.*");
    assert_eq!(authorize("root", "DropDatabase", "*").reason, "root may do everything");
    assert_eq!(authorize("nobody", "Insert", "books").reason, "there is no user nobody");
    let own = authorize("alice", "UpdateUser", "alice");
    assert_eq!((own.allowed, own.reason.as_str()), (true, "users may always view and change their own account"));
    assert!(!authorize("alice", "UpdateUser", "bob").allowed);
}

fn collection(name: &str) -> roost_state_machine::state::CreateCollection {
    use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};

    let field_id = 100;
    let data_type = DataType::Int64.into();
    let id = FieldSchema { field_id, name: "id".into(), is_primary_key: true, data_type, ..Default::default() };
    let schema = CollectionSchema { name: name.into(), fields: vec![id], ..Default::default() };
    roost_state_machine::state::CreateCollection {
        database: String::new(),
        name: name.into(),
        schema: schema.encode_to_vec(),
        shards: 1,
        consistency: 2,
        properties: Vec::new(),
        partitions: vec!["_default".into()],
        ts: 1,
        limits: roost_state_machine::state::DdlLimits::default(),
    }
}

#[tokio::test]
async fn an_alias_is_authorized_as_its_collection() {
    use roost_state_machine::state::{AliasCommand, CollectionChange, RenameCollection};

    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("writer", &["alice"]).await;
    let run = async |command: Command| fixture.run(command).await;
    for name in ["books", "maps"] {
        run(Command::CreateCollection(collection(name))).await;
    }
    let database = String::new();
    let alias = "latest".to_owned();
    fixture.grant("writer", "Insert", "default.books").await;
    assert!(!fixture.is_allowed("alice", "Insert", insert("latest")).await);
    let collection = "books".to_owned();
    let create = AliasCommand::Create(CreateAlias { database: database.clone(), alias: alias.clone(), collection });
    run(Command::Alias(create)).await;
    assert!(fixture.is_allowed("alice", "Insert", insert("latest")).await);
    // The request may name only the alias.
    let describe = || DescribeAliasRequest { alias: "latest".into(), ..Default::default() };
    let drop = || DropAliasRequest { alias: "latest".into(), ..Default::default() };
    assert!(!fixture.is_allowed("alice", "DescribeAlias", describe()).await);
    fixture.grant("writer", "CollectionAdmin", "default.maps").await;
    assert!(!fixture.is_allowed("alice", "DropAlias", drop()).await);
    fixture.grant("writer", "CollectionAdmin", "default.books").await;
    assert!(
        fixture.is_allowed("alice", "DescribeAlias", describe()).await
            && fixture.is_allowed("alice", "DropAlias", drop()).await
    );
    for place in ["default.maps", "default.books"] {
        fixture.operate(OperatePrivilegeType::Revoke, "writer", "CollectionAdmin", place).await.unwrap();
    }
    // The grant follows the renamed collection, and so does the alias.
    let rename = RenameCollection {
        database: database.clone(),
        name: "books".into(),
        new_database: String::new(),
        new_name: "tomes".into(),
        ts: 1,
        limits: roost_state_machine::state::DdlLimits::default(),
    };
    run(Command::Collection(CollectionChange::Rename(rename))).await;
    assert!(fixture.is_allowed("alice", "Insert", insert("tomes")).await);
    assert!(fixture.is_allowed("alice", "Insert", insert("latest")).await);
    assert!(!fixture.is_allowed("alice", "Insert", insert("books")).await);
    let alter =
        AliasCommand::Alter(AlterAlias { database: database.clone(), alias: alias.clone(), collection: "maps".into() });
    run(Command::Alias(alter)).await;
    assert!(!fixture.is_allowed("alice", "Insert", insert("latest")).await);
    run(Command::Alias(AliasCommand::Drop(DropAlias { database, alias }))).await;
    assert!(!fixture.is_allowed("alice", "Insert", insert("latest")).await);
}

#[tokio::test]
async fn settings_replace_the_members_of_built_in_groups() {
    let mut security = auth_enabled();
    security.privilege_groups.collection_read_only = vec!["Insert".to_owned()];
    security.privilege_groups.read_only = vec!["Delete".to_owned()];
    let fixture = fixture(security).await;
    for (user, group) in [("alice", "CollectionReadOnly"), ("bob", "CollectionReadWrite")] {
        fixture.create_user(user).await;
        fixture.create_role(group.to_lowercase().as_str(), &[user]).await;
        fixture.grant(&group.to_lowercase(), group, "default.c").await;
    }
    let query = || QueryRequest { collection_name: "c".into(), ..Default::default() };
    assert!(fixture.is_allowed("alice", "Insert", insert("c")).await);
    assert!(!fixture.is_allowed("alice", "Query", query()).await);
    assert!(fixture.is_allowed("bob", "Query", query()).await, "the other groups stay as they are");

    // Proxies receive the overridden members too.
    let policy = fixture.rbac.list_policy(&context(Default::default())).await.unwrap();
    let lines: Vec<&String> = policy.policy_infos.iter().filter(|line| line.contains("collectionreadonly")).collect();
    assert!(lines.len() == 1 && lines[0].contains("PrivilegeInsert"), "{lines:?}");
    let listed = policy.privilege_groups.iter().find(|group| group.group_name == "CollectionReadOnly").unwrap();
    assert_eq!(listed.privileges, [PrivilegeEntity { name: "Insert".into() }]);

    let old = GrantKey {
        role: "r".into(),
        object_type: ObjectType::Collection,
        database: "default".into(),
        object: "c".into(),
        privilege: "PrivilegeGroupReadOnly".into(),
    };
    let entries = crate::access::policy::compile_grant(&old, fixture.policy_cache.current().unwrap().groups());
    assert_eq!(entries[0].privileges, crate::access::privilege::PrivilegeSet::from_names(&["Delete"]));
}

#[tokio::test]
async fn a_condition_sees_the_collection_of_a_call_whose_privilege_covers_all() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("tidier", &["alice"]).await;
    for privilege in ["DropCollection", "RenameCollection"] {
        fixture.grant("tidier", privilege, "*.*").await;
        let role = "tidier".into();
        let privilege = format!("Privilege{privilege}");
        let key =
            GrantKey { role, object_type: ObjectType::Global, database: "*".into(), object: "*".into(), privilege };
        let command = AccessCommand::SetCondition(SetCondition { key, condition: "collection != 'prod'".into() });
        fixture.rbac.propose(&context(()).call, command).await.unwrap();
    }
    for (name, is_allowed) in [("test", true), ("prod", false)] {
        let drop = DropCollectionRequest { collection_name: name.into(), ..Default::default() };
        assert_eq!(fixture.is_allowed("alice", "DropCollection", drop).await, is_allowed);
        let rename = RenameCollectionRequest { old_name: "old".into(), new_name: name.into(), ..Default::default() };
        assert_eq!(fixture.is_allowed("alice", "RenameCollection", rename).await, is_allowed);
    }
}

#[test]
fn an_overlong_database_name_is_replaced() {
    let rules = AccessRules::load().unwrap();
    let rule = rules.get(&format!("{SERVICE}/CreateCollection")).unwrap();
    let message = create_collection(&"d".repeat(1 << 20)).encode_to_vec();
    let headers = HeaderMap::new();
    assert!(AccessRequest::new(rule, &message, &headers).unwrap().database.len() < 100);
}

#[tokio::test]
async fn root_is_told_to_retry_until_it_is_created() {
    let raft = SoloRaftNode::new();
    raft.lead(1);
    let security = Arc::new(auth_enabled());
    let policy_cache = PolicyCache::new(raft.clone(), security.privilege_groups.clone());
    let guard = AccessGuard::new(raft, policy_cache, PasswordHasher::new(4), security);
    for (user, code) in [("root", Code::Unavailable), ("alice", Code::Unauthenticated)] {
        let error = guard.authenticate(&headers(user, "Milvus"), &call(user)).await.err().unwrap();
        assert_eq!(error.code(), code, "{error:?}");
    }
}
