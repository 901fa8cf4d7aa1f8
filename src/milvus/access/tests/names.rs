//! Names and privileges that depend on the settings or on the version of Milvus.

use roost_state_machine::pb::internal::ListPolicyRequest;
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::access::{CreateRole, CreateUser, Grant, GrantKey, ObjectType};
use roost_state_machine::state::cluster::worker::SetWorkerPrefix;
use roost_state_machine::state::cluster::worker::{NodeCapacity, RegisterWorker};
use roost_state_machine::state::{WorkerCommand, access};

use super::*;

impl Fixture {
    async fn store(&self, command: Command) {
        self.proposer.propose_internal(1, command).await.unwrap();
    }
}

fn role(name: &str) -> Option<RoleEntity> {
    Some(RoleEntity { name: name.into(), description: String::new() })
}

#[tokio::test]
async fn existing_invalid_names_can_be_described_and_removed() {
    let fixture = fixture(auth_enabled()).await;
    let accounts = &fixture.rbac;
    let creation = context(CreateRoleRequest { entity: role("team-old"), ..Default::default() });
    assert_eq!(rejection(accounts.create_role(&creation).await).code(), 1100);
    let name = "team-old".to_owned();
    let user = "u".repeat(40);
    let description = String::new();
    let key = GrantKey {
        role: name.clone(),
        object_type: ObjectType::Collection,
        database: "sales".into(),
        object: "a-b".into(),
        privilege: "PrivilegeSearch".into(),
    };
    let password_hash = bcrypt::hash("password", 4).unwrap();
    for command in [
        AccessCommand::CreateRole(CreateRole { name: name.clone(), description: description.clone(), max_roles: 9 }),
        AccessCommand::CreateUser(CreateUser { name: user.clone(), password_hash, description, max_users: 9 }),
        AccessCommand::BindRole(access::BindRole { user: user.clone(), role: name.clone(), bind: true }),
        AccessCommand::Grant(Grant { key, grantor: "root".into(), of_group: false }),
    ] {
        fixture.store(Command::Access(command)).await;
    }

    let listing = SelectRoleRequest { role: role(&name), include_user_info: true, ..Default::default() };
    assert_eq!(accounts.select_role(&context(listing.clone())).await.unwrap().results[0].users[0].name, user);
    let other = fixture.operate(OperatePrivilegeType::Grant, &name, "Search", "sales.c-d").await;
    assert_eq!(rejection(other).code(), 1100);
    fixture.operate(OperatePrivilegeType::Revoke, &name, "Search", "sales.a-b").await.unwrap();
    let r#type = OperateUserRoleType::RemoveUserFromRole.into();
    let removal = OperateUserRoleRequest { username: user, role_name: name.clone(), r#type, ..Default::default() };
    accounts.operate_user_role(&context(removal)).await.unwrap();
    accounts.drop_role(&context(DropRoleRequest { role_name: name, ..Default::default() })).await.unwrap();
    assert!(accounts.select_role(&context(listing)).await.is_err(), "the rules hold for a name that is gone");
}

#[test]
fn extra_name_characters_are_configurable() {
    let limits = roost_state_machine::limits::Limits { role_name_chars: "$-".into(), ..Default::default() };
    assert_eq!(crate::access::names::role("team-old", &limits), Ok(()));
    assert!(crate::access::names::role("a.b", &limits).unwrap_err().reason().contains("characters ($-)"));
    assert!(crate::access::names::validate_object("a-b", &limits).is_err());
}

#[tokio::test]
async fn import_binlog_can_always_be_granted_and_joins_cluster_admin_as_in_milvus() {
    for (older, newer) in [("2.6.22", "2.6.27"), ("3.0.2", "3.0.3")] {
        let fixture = fixture(auth_enabled()).await;
        let register = async |version: &str| {
            let node = RegisterWorker {
                request: version.into(),
                role: WorkerRole::Proxy.into(),
                address: "10.0.0.1:19529".into(),
                version: version.into(),
                hostname: "h".into(),
                labels: Default::default(),
                capacity: Some(NodeCapacity::default()),
                ttl_s: 60,
            };
            fixture.store(Command::Worker(WorkerCommand::Register(node))).await;
        };
        let holders = async || {
            let policy = fixture.rbac.list_policy(&context(ListPolicyRequest::default())).await.unwrap();
            policy.policy_infos.iter().filter(|line| line.contains("PrivilegeImportBinlog")).count()
        };
        fixture.store(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() }))).await;
        fixture.create_role("restorer", &[]).await;
        fixture.create_role("boss", &[]).await;
        fixture.grant("boss", "ClusterAdmin", "*.*").await;
        register(older).await;
        fixture.grant("restorer", "ImportBinlog", "*.*").await;
        assert_eq!(holders().await, 1);
        register(newer).await;
        assert_eq!(holders().await, 2);
    }
}
