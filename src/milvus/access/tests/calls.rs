//! Tests of the RBAC RPCs' responses. The state machine tests its own rules, and pymilvus tests run end to end.

use roost_state_machine::pb::common::ErrorCode;
use roost_state_machine::pb::internal::{CredentialInfo, ListPolicyRequest};
use roost_state_machine::pb::rootcoord::GetCredentialRequest;
use roost_state_machine::state::access::{GrantKey, ObjectType, SetCondition};

use super::*;

fn create(username: &str, password: &str) -> CallContext<CreateCredentialRequest> {
    context(CreateCredentialRequest { username: username.into(), password: password.into(), ..Default::default() })
}

fn update(caller: &str, old: &str, new: &str) -> CallContext<UpdateCredentialRequest> {
    let old_password = encode_password(old);
    let new_password = encode_password(new);
    context_as(
        caller,
        UpdateCredentialRequest { username: "alice".into(), old_password, new_password, ..Default::default() },
    )
}

#[tokio::test]
async fn passwords_come_as_base64_and_only_hashes_are_kept() {
    let fixture = fixture(auth_enabled()).await;
    let refused = rejection(fixture.rbac.create_credential(&create("alice", "!!!")).await);
    assert_eq!(refused.reason(), "decode password fail: illegal base64 data at input byte 0");
    let refused = rejection(fixture.rbac.create_credential(&create("alice", &encode_password("short"))).await);
    assert!(refused.reason().starts_with("invalid password length: invalid parameter[5 out of range 6 <= value <= 72"));
    fixture.rbac.create_credential(&create("alice", &encode_password("password"))).await.unwrap();
    let credential = GetCredentialRequest { username: "alice".into(), ..Default::default() };
    let found = fixture.rbac.get_credential(&context(credential)).await.unwrap();
    assert!(found.password.starts_with("$2b$04$"));
    let missing = GetCredentialRequest { username: "nobody".into(), ..Default::default() };
    assert!(fixture.rbac.get_credential(&context(missing)).await.is_err());
}

#[tokio::test]
async fn passwords_are_changed_with_the_old_one_or_by_super_users() {
    let security = SecurityConfig { super_users: vec!["boss".into()], ..auth_enabled() };
    let fixture = fixture(security.clone()).await;
    fixture.create_user("alice").await;
    let accounts = &fixture.rbac;
    let refused = rejection(accounts.update_credential(&update("alice", "wrong-one", "another")).await);
    assert_eq!(
        (refused.code(), refused.reason().as_str()),
        (1400, "old password not correct for alice: not authenticated")
    );
    accounts.update_credential(&update("alice", "password", "another")).await.unwrap();
    assert_eq!(rejection(accounts.update_credential(&update("root", "password", "third-one")).await).code(), 1400);
    accounts.update_credential(&update("boss", "wrong-one", "third-one")).await.unwrap();
    accounts.update_credential(&update("alice", "third-one", "password")).await.unwrap();
    let refused = rejection(accounts.update_credential(&context(UpdateCredentialRequest::default())).await);
    assert_eq!(refused.reason(), "must update either password or description: invalid parameter");
    // Without authorization, names are not verified and grant no rights.
    let open = self::fixture(SecurityConfig { authorization_enabled: false, ..security }).await;
    open.create_user("alice").await;
    assert_eq!(rejection(open.rbac.update_credential(&update("boss", "wrong-one", "third-one")).await).code(), 1400);
}

/// Regression: after a leader change, a client's retry failed because its first attempt had already been applied.
#[tokio::test]
async fn a_repeated_change_of_a_password_gets_the_first_answer() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    let change = update("alice", "password", "another");
    fixture.rbac.update_credential(&change).await.unwrap();
    fixture.rbac.update_credential(&change).await.unwrap();
    let later = update("alice", "password", "another");
    assert_eq!(rejection(fixture.rbac.update_credential(&later).await).code(), 1400);
}

#[tokio::test]
async fn proxies_send_hashes() {
    let fixture = fixture(auth_enabled()).await;
    let info = |hash: &str| {
        let username = "alice".to_owned();
        let encrypted_password = hash.to_owned();
        context(CredentialInfo { username, encrypted_password, ..Default::default() })
    };
    let refused = rejection(fixture.rbac.create_hashed(&info("password")).await);
    assert_eq!(refused.reason(), "the encrypted password is not a bcrypt hash: invalid parameter");
    // Every login would keep a thread busy for a day.
    let costly_hash = bcrypt::hash("password", 4).unwrap().replacen("$04$", "$31$", 1);
    let refused = rejection(fixture.rbac.create_hashed(&info(&costly_hash)).await);
    assert_eq!(refused.reason(), "a bcrypt hash of cost 31: it must be from 4 to 14: invalid parameter");
    let hash = bcrypt::hash("password", 4).unwrap();
    fixture.rbac.create_hashed(&info(&hash)).await.unwrap();
    assert_eq!(rejection(fixture.rbac.update_hashed(&info("")).await).code(), 1100);
    fixture.rbac.update_hashed(&info(&bcrypt::hash("another", 4).unwrap())).await.unwrap();
    fixture.rbac.update_credential(&update("alice", "another", "password")).await.unwrap();
}

#[tokio::test]
async fn list_policy_returns_casbin_lines() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("reader", &["alice"]).await;
    fixture.grant("reader", "Search", "default.books").await;
    let policy = fixture.rbac.list_policy(&context(ListPolicyRequest::default())).await.unwrap();
    let line = r#"{"PType":"p","V0":"reader","V1":"Collection-default.books","V2":"PrivilegeSearch"}"#;
    assert!(policy.policy_infos.contains(&line.to_owned()), "{:?}", policy.policy_infos);
    assert_eq!((policy.policy_infos.len(), policy.user_roles), (4, vec!["alice/reader".to_owned()]));
    assert_eq!(policy.privilege_groups.len(), 9);
}

#[tokio::test]
async fn grants_with_conditions_are_not_sent_to_proxies() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_role("reader", &[]).await;
    let policy = async || fixture.rbac.list_policy(&context(ListPolicyRequest::default())).await.unwrap().policy_infos;
    let backup = async || {
        let reply = fixture.rbac.backup(&context(BackupRbacMetaRequest::default())).await.unwrap();
        reply.rbac_meta.unwrap().grants.len()
    };
    let lines = policy().await.len();
    let grants = backup().await;
    fixture.grant("reader", "Search", "default.books").await;
    assert_eq!((policy().await.len(), backup().await), (lines + 1, grants + 1));
    let key = GrantKey {
        role: "reader".into(),
        object_type: ObjectType::Collection,
        database: "default".into(),
        object: "books".into(),
        privilege: "PrivilegeSearch".into(),
    };
    let command = AccessCommand::SetCondition(SetCondition { key, condition: "weekday < 6".into() });
    fixture.rbac.propose(&context(()).call, command).await.unwrap();
    assert_eq!((policy().await.len(), backup().await), (lines, grants));
}

#[tokio::test]
async fn a_name_in_a_grant_does_not_break_the_policys_lines() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_role("r", &[]).await;
    let entity = GrantEntity {
        role: Some(RoleEntity { name: "r".into(), description: String::new() }),
        object: Some(ObjectEntity { name: "Collection".into() }),
        object_name: "*".into(),
        grantor: Some(GrantorEntity { user: None, privilege: Some(PrivilegeEntity { name: "Load".into() }) }),
        db_name: r#"x"y"#.into(),
    };
    let request = OperatePrivilegeRequest { entity: Some(entity), ..Default::default() };
    fixture.rbac.operate_privilege(&context(request)).await.unwrap();
    let policy = fixture.rbac.list_policy(&context(ListPolicyRequest::default())).await.unwrap();
    let lines = policy.policy_infos.iter().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    assert!(lines.into_iter().any(|line| line["V1"] == r#"Collection-x"y.*"#), "{:?}", policy.policy_infos);
}

#[tokio::test]
async fn names_are_trimmed_and_missing_users_are_dropped_by_any_name() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user(" alice ").await;
    let again = rejection(fixture.rbac.create_credential(&create("alice", &encode_password("password"))).await);
    assert_eq!(again.reason(), "user already exists: alice: invalid parameter");
    assert_eq!(again.to_status().error_code(), ErrorCode::CreateCredentialFailure);
    let drop = |username: &str| context(DeleteCredentialRequest { username: username.into(), ..Default::default() });
    for nobody in ["1a", "a b", "ö", &"n".repeat(300)] {
        fixture.rbac.delete_credential(&drop(nobody)).await.unwrap();
    }
    assert_eq!(rejection(fixture.rbac.delete_credential(&drop(" root ")).await).code(), 1401);
    let refused = rejection(fixture.rbac.delete_credential(&drop(" ")).await);
    assert_eq!(refused.reason(), "failed to check if delete credential: username is empty: invalid parameter");
    fixture.rbac.delete_credential(&drop(" alice")).await.unwrap();
    let left = fixture.rbac.list_users(&context(ListCredUsersRequest::default())).await.unwrap().usernames;
    assert_eq!(left, ["root"]);
    let group = |name: &str| context(CreatePrivilegeGroupRequest { group_name: name.into(), ..Default::default() });
    assert_eq!(rejection(fixture.rbac.create_privilege_group(&group(" g ")).await).code(), 1402);
}

/// RootCoord adds a context and a legacy error code to most of its errors.
#[tokio::test]
async fn errors_have_the_context_and_the_old_code_of_milvus() {
    let fixture = fixture(auth_enabled()).await;
    let accounts = &fixture.rbac;
    fixture.create_role("r", &[]).await;
    fixture.grant("r", "Search", "default.books").await;
    let error_of = |result: Result<(), CallError>| {
        let error = rejection(result);
        (error.to_status().error_code(), error.reason())
    };
    let err = |code, text: &str| (code, format!("{text}: invalid parameter"));
    let missing = "not found the role, maybe the role isn't existed or internal system error";

    let role = |name: &str| Some(RoleEntity { name: name.into(), description: String::new() });
    let create = CreateRoleRequest { entity: role("r"), ..Default::default() };
    let exists = err(ErrorCode::CreateRoleFailure, "role [name:\"r\"] already exists");
    assert_eq!(error_of(accounts.create_role(&context(create)).await), exists);
    let drop = |name: &str| context(DropRoleRequest { role_name: name.into(), ..Default::default() });
    assert_eq!(error_of(accounts.drop_role(&drop("none")).await), err(ErrorCode::DropRoleFailure, missing));
    let used = "failed to check if drop role: fail to drop the role that it has privileges. Use REVOKE API to revoke \
                privileges";
    assert_eq!(error_of(accounts.drop_role(&drop("r")).await), err(ErrorCode::DropRoleFailure, used));
    let bind = |user: &str, role: &str| {
        let username = user.to_owned();
        let role_name = role.to_owned();
        context(OperateUserRoleRequest { username, role_name, ..Default::default() })
    };
    let code = ErrorCode::OperateUserRoleFailure;
    assert_eq!(error_of(accounts.operate_user_role(&bind("alice", "none")).await), err(code, missing));
    let nobody = "failed to check if operate user role: user \"alice\" not found";
    assert_eq!(error_of(accounts.operate_user_role(&bind("alice", "r")).await), err(code, nobody));

    let group = |name: &str| context(CreatePrivilegeGroupRequest { group_name: name.into(), ..Default::default() });
    accounts.create_privilege_group(&group("g")).await.unwrap();
    let taken = "failed to check if privilege group creatable: privilege group name [g] is defined by users";
    let code = ErrorCode::CreatePrivilegeGroupFailure;
    assert_eq!(error_of(accounts.create_privilege_group(&group("g")).await), err(code, taken));
    fixture.grant("r", "g", "default.*").await;
    let drop = context(DropPrivilegeGroupRequest { group_name: "g".into(), ..Default::default() });
    let used = "failed to check if privilege group dropable: privilege group [g] is used by role [r], Use REVOKE API \
                to revoke it first";
    let code = ErrorCode::DropPrivilegeGroupFailure;
    assert_eq!(error_of(accounts.drop_privilege_group(&drop).await), err(code, used));

    let code = ErrorCode::OperatePrivilegeFailure;
    let grant = OperatePrivilegeType::Grant;
    let text = "failed to operate privilege common check: the role \"none\" does not exist";
    assert_eq!(error_of(fixture.operate(grant, "none", "Nothing", "default.books").await), err(code, text));
    let text = "not found the privilege name[Nothing]";
    assert_eq!(error_of(fixture.operate(grant, "r", "Nothing", "default.books").await), err(code, text));
}

#[tokio::test]
async fn members_of_groups_are_defined_and_of_one_level() {
    let fixture = fixture(auth_enabled()).await;
    let group = CreatePrivilegeGroupRequest { group_name: "g".into(), ..Default::default() };
    fixture.rbac.create_privilege_group(&context(group)).await.unwrap();
    let operate = async |group: &str, names: &[&str], operation: OperatePrivilegeGroupType| {
        let privileges = names.iter().map(|name| PrivilegeEntity { name: name.to_string() }).collect();
        let group_name = group.to_owned();
        let r#type = operation.into();
        let request = OperatePrivilegeGroupRequest { group_name, privileges, r#type, ..Default::default() };
        fixture.rbac.operate_privilege_group(&context(request)).await
    };
    let add = OperatePrivilegeGroupType::AddPrivilegesToGroup;
    let remove = OperatePrivilegeGroupType::RemovePrivilegesFromGroup;
    operate("g", &["Search", "Load"], add).await.unwrap();
    let levels = "privileges are not the same privilege level";
    let unknown = "there is no privilege name or privilege group name [x] defined in system to operate";
    for (group, names, operation, text) in [
        ("h", &["Search"][..], add, "there is no privilege group name [h] defined in system to operate"),
        ("g", &[], add, "privileges is empty when alter the privilege group"),
        ("g", &["CreateDatabase", "x"], add, unknown),
        ("g", &["x"], remove, unknown),
        ("g", &["CreateDatabase"], add, levels),
        ("g", &["CollectionReadOnly"], add, levels),
    ] {
        let error = rejection(operate(group, names, operation).await);
        let text = format!("failed to check if privilege group alterable: {text}: invalid parameter");
        assert_eq!((error.to_status().error_code(), error.reason()), (ErrorCode::OperatePrivilegeGroupFailure, text));
    }
    operate("g", &["CreateDatabase"], remove).await.unwrap();
    let groups = fixture.rbac.list_privilege_groups(&context(ListPrivilegeGroupsRequest::default())).await.unwrap();
    assert_eq!(groups.privilege_groups[0].group_name, "g", "custom groups come first");
}

/// The grants of `r` in the form that clients see: privilege, database and object.
async fn list_grants(fixture: &Fixture) -> Vec<String> {
    let role = Some(RoleEntity { name: "r".into(), description: String::new() });
    let entity = Some(GrantEntity { role, db_name: "*".into(), ..Default::default() });
    let found = fixture.rbac.select_grant(&context(SelectGrantRequest { entity, ..Default::default() })).await.unwrap();
    let line = |one: GrantEntity| {
        let privilege = one.grantor.unwrap().privilege.unwrap().name;
        format!("{} {} {}.{}", one.object.unwrap().name, privilege, one.db_name, one.object_name)
    };
    found.entities.into_iter().map(line).collect()
}

#[tokio::test]
async fn global_v1_grants_apply_to_any_object() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_role("r", &[]).await;
    let operate = async |privilege: &str, object: &str, operation: OperatePrivilegeType| {
        let entity = GrantEntity {
            role: Some(RoleEntity { name: "r".into(), description: String::new() }),
            object: Some(ObjectEntity { name: "Global".into() }),
            object_name: object.into(),
            grantor: Some(GrantorEntity { user: None, privilege: Some(PrivilegeEntity { name: privilege.into() }) }),
            db_name: String::new(),
        };
        let request = OperatePrivilegeRequest { entity: Some(entity), r#type: operation.into(), ..Default::default() };
        fixture.rbac.operate_privilege(&context(request)).await.unwrap();
    };
    operate("CreateCollection", "books", OperatePrivilegeType::Grant).await;
    operate("GroupCollectionReadOnly", "books", OperatePrivilegeType::Grant).await;
    assert_eq!(
        list_grants(&fixture).await,
        ["Global CreateCollection default.*", "Global CollectionReadOnly default.books"]
    );
    operate("CreateCollection", "maps", OperatePrivilegeType::Revoke).await;
    assert_eq!(list_grants(&fixture).await, ["Global CollectionReadOnly default.books"]);
}

/// Milvus checks the scope of groups only.
#[tokio::test]
async fn grant_scope_is_checked_only_for_groups() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_role("r", &[]).await;
    let group = |name: &str| context(CreatePrivilegeGroupRequest { group_name: name.into(), ..Default::default() });
    for name in ["empty", "of_cluster"] {
        fixture.rbac.create_privilege_group(&group(name)).await.unwrap();
    }
    let privileges = vec![PrivilegeEntity { name: "CreateDatabase".into() }];
    let members = OperatePrivilegeGroupRequest { group_name: "of_cluster".into(), privileges, ..Default::default() };
    fixture.rbac.operate_privilege_group(&context(members)).await.unwrap();
    for (privilege, scope) in [
        ("CreateCollection", "sales.books"),
        ("CreateDatabase", "default.*"),
        ("All", "default.*"),
        ("GroupReadOnly", "default.*"),
        ("*", "*.*"),
        ("empty", "default.books"),
    ] {
        fixture.grant("r", privilege, scope).await;
        // Privileges without a collection are granted on all collections.
        let scope = if privilege == "CreateCollection" { "sales.*" } else { scope };
        let listed = list_grants(&fixture).await;
        assert!(matches!(&listed[..], [one] if one.ends_with(&format!(" {scope}"))), "{listed:?}");
        fixture.operate(OperatePrivilegeType::Revoke, "r", privilege, scope).await.unwrap();
        assert!(list_grants(&fixture).await.is_empty(), "{privilege}");
    }
    for (privilege, scope, text) in [
        ("ClusterAdmin", "default.*", "dbName and collectionName should be * for the cluster level privilege: Cluster"),
        ("of_cluster", "default.books", "dbName and collectionName should be * for the cluster level privilege: of_"),
        ("Load", "*.books", "database not found[database=*]"),
        ("Load", "none.books", "database not found[database=none]"),
        ("Load", "default.", "collection name should be not empty"),
        ("DatabaseAdmin", "default.books", "collectionName should be * for the database level privilege: Database"),
        ("none", "default.books", "not found the privilege name[none]"),
        ("*", "default.books", "collectionName should be * for the database level privilege: *"),
        ("All", "default.books", "collectionName should be * for the database level privilege: All"),
        ("GroupReadOnly", "default.books", "collectionName should be * for the database level privilege: GroupRead"),
    ] {
        let refused = rejection(fixture.operate(OperatePrivilegeType::Grant, "r", privilege, scope).await);
        assert!(refused.reason().starts_with(text), "{refused}");
    }
}

/// Proxies support only the v1 groups.
#[tokio::test]
async fn groups_are_expanded_for_proxies() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_role("r", &[]).await;
    let group = CreatePrivilegeGroupRequest { group_name: "g".into(), ..Default::default() };
    fixture.rbac.create_privilege_group(&context(group)).await.unwrap();
    let privileges = ["Flush", "DescribeAlias"].map(|name| PrivilegeEntity { name: name.into() }).into();
    let members = OperatePrivilegeGroupRequest { group_name: "g".into(), privileges, ..Default::default() };
    fixture.rbac.operate_privilege_group(&context(members)).await.unwrap();
    let lines = async || {
        let policy = fixture.rbac.list_policy(&context(ListPolicyRequest::default())).await.unwrap().policy_infos;
        let read = |line: &String| serde_json::from_str::<serde_json::Value>(line).unwrap();
        let of_role = policy.iter().map(read).filter(|line| line["V0"] == "r");
        let line =
            |line: serde_json::Value| format!("{} {}", line["V1"].as_str().unwrap(), line["V2"].as_str().unwrap());
        let mut lines = Vec::from_iter(of_role.map(line));
        lines.sort();
        lines
    };
    fixture.grant("r", "g", "default.books").await;
    let members = [
        "Collection-default.books PrivilegeFlush",
        "Collection-default.books PrivilegeGetFlushState",
        "Global-default.* PrivilegeDescribeAlias",
    ];
    assert_eq!(lines().await, members);
    fixture.operate(OperatePrivilegeType::Revoke, "r", "g", "default.books").await.unwrap();
    fixture.grant("r", "DatabaseReadOnly", "sales.*").await;
    assert_eq!(lines().await, ["Global-sales.* PrivilegeDescribeDatabase", "Global-sales.* PrivilegeShowCollections"]);
    fixture.operate(OperatePrivilegeType::Revoke, "r", "DatabaseReadOnly", "sales.*").await.unwrap();
    fixture.grant("r", "All", "default.*").await;
    assert_eq!(lines().await, ["Global-default.* PrivilegeAll"]);
}

#[tokio::test]
async fn reserved_names_are_rejected_for_groups() {
    let fixture = fixture(auth_enabled()).await;
    for name in ["Load", "ClusterAdmin", "PrivilegeAll", "PrivilegeLoad", "PrivilegeGroupClusterAdmin"] {
        let request = CreatePrivilegeGroupRequest { group_name: name.into(), ..Default::default() };
        let refused = rejection(fixture.rbac.create_privilege_group(&context(request)).await);
        let text = format!("privilege group name [{name}] is defined by built in privileges or privilege groups in");
        assert!(refused.code() == 1100 && refused.reason().contains(&text), "{refused}");
        let group = PrivilegeGroupInfo { group_name: name.into(), privileges: Vec::new() };
        let meta = RbacMeta { privilege_groups: vec![group], ..Default::default() };
        let request = RestoreRbacMetaRequest { rbac_meta: Some(meta), ..Default::default() };
        assert_eq!(rejection(fixture.rbac.restore(&context(request)).await).code(), 1100);
    }
}

#[tokio::test]
async fn a_backup_restores_users_who_can_log_in() {
    let full = fixture(auth_enabled()).await;
    full.create_user("alice").await;
    full.create_role("reader", &["alice"]).await;
    full.grant("reader", "CollectionReadOnly", "default.books").await;
    let group = CreatePrivilegeGroupRequest { group_name: "g".into(), ..Default::default() };
    full.rbac.create_privilege_group(&context(group)).await.unwrap();
    let privileges = vec![PrivilegeEntity { name: "Load".into() }];
    let members = OperatePrivilegeGroupRequest { group_name: "g".into(), privileges, ..Default::default() };
    full.rbac.operate_privilege_group(&context(members)).await.unwrap();
    full.grant("reader", "g", "default.*").await;
    let backup = full.rbac.backup(&context(BackupRbacMetaRequest::default())).await.unwrap().rbac_meta.unwrap();
    assert_eq!((backup.users.len(), backup.roles.len(), backup.privilege_groups.len()), (1, 1, 1));

    let empty = fixture(auth_enabled()).await;
    let restore = || context(RestoreRbacMetaRequest { rbac_meta: Some(backup.clone()), ..Default::default() });
    empty.rbac.restore(&restore()).await.unwrap();
    let again = empty.rbac.backup(&context(BackupRbacMetaRequest::default())).await.unwrap().rbac_meta.unwrap();
    assert_eq!(again, backup);
    empty.rbac.update_credential(&update("alice", "password", "another")).await.unwrap();
    assert!(rejection(empty.rbac.restore(&restore()).await).reason().starts_with("role [reader] already exists"));
    let privileges = vec![PrivilegeEntity { name: "Load".into() }; 2_000_000];
    let groups = vec![PrivilegeGroupInfo { group_name: "g".into(), privileges }];
    let large = RbacMeta { privilege_groups: groups, ..RbacMeta::default() };
    let request = RestoreRbacMetaRequest { rbac_meta: Some(large), ..Default::default() };
    let refused = rejection(empty.rbac.restore(&context(request)).await);
    assert_eq!(refused.code(), 1102, "{refused}");
    for nothing in [None, Some(RbacMeta::default())] {
        let request = RestoreRbacMetaRequest { rbac_meta: nothing, ..Default::default() };
        empty.rbac.restore(&context(request)).await.unwrap();
    }
}

#[tokio::test]
async fn requests_with_missing_parts_get_milvus_texts() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_role("r", &[]).await;
    let name = |name: &str| name.to_owned();
    let role = || Some(RoleEntity { name: name("r"), description: String::new() });
    let privilege = || Some(GrantorEntity { user: None, privilege: Some(PrivilegeEntity { name: name("Load") }) });
    let object = || Some(ObjectEntity { name: name("Collection") });
    let full =
        GrantEntity { role: role(), object: object(), object_name: name("*"), grantor: privilege(), db_name: name("") };
    let missing = [
        (None, "the entity in the request is nil"),
        (Some(GrantEntity { grantor: None, ..full.clone() }), "the grantor entity in the grant entity is nil"),
        (
            Some(GrantEntity { grantor: Some(GrantorEntity::default()), ..full.clone() }),
            "the privilege entity in the grantor entity is nil",
        ),
        (Some(GrantEntity { object: None, ..full.clone() }), "the resource entity in the grant entity is nil"),
        (Some(GrantEntity { role: None, ..full.clone() }), "the object entity in the grant entity is nil"),
        (Some(GrantEntity { object_name: name(""), ..full.clone() }), "object name should be not empty"),
    ];
    for (entity, text) in missing {
        let request = OperatePrivilegeRequest { entity, ..Default::default() };
        let refused = rejection(fixture.rbac.operate_privilege(&context(request)).await);
        assert!(refused.code() == 1100 && refused.reason().starts_with(text), "{refused}");
    }
    let request = OperatePrivilegeRequest { entity: Some(full.clone()), r#type: 7, ..Default::default() };
    let refused = rejection(fixture.rbac.operate_privilege(&context(request)).await);
    let text = "failed to operate privilege common check: invalid operate privilege type, current type: 7, valid \
                value: [Grant, Revoke]: invalid parameter";
    assert_eq!(refused.reason(), text);
    let bare = OperatePrivilegeV2Request::default();
    let refused = rejection(fixture.rbac.operate_privilege_v2(&context(bare.clone())).await);
    assert!(refused.reason().starts_with("the role in the request is nil"));
    let wrong = OperatePrivilegeV2Request { role: role(), grantor: privilege(), r#type: 7, ..bare };
    let refused = rejection(fixture.rbac.operate_privilege_v2(&context(wrong)).await);
    assert!(refused.reason().starts_with("the type in the request not grant or revoke"));
    let request = SelectGrantRequest { entity: Some(GrantEntity { role: None, ..full }), ..Default::default() };
    let refused = fixture.rbac.select_grant(&context(request)).await.unwrap_err();
    assert!(refused.to_string().starts_with("the role entity in the grant entity is nil"));
    let refused = rejection(fixture.rbac.create_role(&context(CreateRoleRequest::default())).await);
    assert!(refused.reason().starts_with("role name should be not empty"));
}

#[tokio::test]
async fn a_proxy_names_the_grantor() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_role("r", &[]).await;
    let request = |user: Option<&str>, version: &str, privilege: &str| {
        let user = user.map(|name| UserEntity { name: name.into() });
        let privilege = Some(PrivilegeEntity { name: privilege.into() });
        let entity = GrantEntity {
            role: Some(RoleEntity { name: "r".into(), description: String::new() }),
            object: Some(ObjectEntity { name: "Global".into() }),
            object_name: "*".into(),
            grantor: Some(GrantorEntity { user, privilege }),
            db_name: "*".into(),
        };
        context(OperatePrivilegeRequest { entity: Some(entity), version: version.into(), ..Default::default() })
    };
    let refused = rejection(fixture.rbac.operate_privilege_from_proxy(&request(None, "v2", "ClusterAdmin")).await);
    assert!(refused.reason().contains("check: the user entity in the grantor entity is nil or empty"));
    let refused =
        rejection(fixture.rbac.operate_privilege_from_proxy(&request(Some("nobody"), "v2", "ClusterAdmin")).await);
    assert!(refused.reason().contains("check: the grantor user \"nobody\" does not exist"));
    fixture.rbac.operate_privilege_from_proxy(&request(Some("root"), "v2", "ClusterAdmin")).await.unwrap();
    let refused =
        rejection(fixture.rbac.operate_privilege_from_proxy(&request(Some("root"), "", "ClusterAdmin")).await);
    assert!(refused.reason().starts_with("can not operate the built-in privilege group [ClusterAdmin]"));
    let refused = rejection(fixture.rbac.operate_privilege_from_proxy(&request(Some("root"), "", "Load")).await);
    assert!(refused.reason().starts_with("not found the privilege name[Load] in object[Global]"));
}

#[tokio::test]
async fn altering_a_missing_role_has_milvus_text() {
    let fixture = fixture(auth_enabled()).await;
    let request = AlterRoleRequest { role_name: "ghost".into(), ..Default::default() };
    let reason = rejection(fixture.rbac.alter_role(&context(request)).await).reason();
    assert!(reason.starts_with("failed to check if alter role: role not exists"), "{reason}");
}
