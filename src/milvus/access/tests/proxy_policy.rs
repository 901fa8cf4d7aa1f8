//! Tests of the policy that proxies get: its differences, its limit, and a state beyond that limit.

use std::collections::BTreeSet;

use prost::Message;
use roost_state_machine::limits::REPLY_BYTES_MAX;
use roost_state_machine::pb::internal::{ListPolicyRequest, ListPolicyResponse};
use roost_state_machine::state::access::{BindRole, Grant, GrantKey, ObjectType, RestoreRbac, Revoke, SetCondition};
use roost_state_machine::state::testing::{create_collection, rename_collection};
use roost_state_machine::state::{CollectionChange, Command};

use super::*;
use crate::access::policy::GroupMembers;
use crate::access::proxy_policy::{POLICY_BYTES_MAX, PolicyDelta, ProxyPolicy};

const REVOKE: OperatePrivilegeType = OperatePrivilegeType::Revoke;

impl Fixture {
    async fn listed(&self) -> BTreeSet<String> {
        let reply = self.rbac.list_policy(&context(ListPolicyRequest::default())).await.unwrap();
        reply.policy_infos.into_iter().chain(reply.user_roles).collect()
    }

    /// Returns what a proxy gets for this change, and checks that it leads to the policy that a new proxy reads.
    async fn delta(&self, change: impl Future<Output = ()>) -> PolicyDelta {
        let mut held = self.listed().await;
        let version = self.policy_cache.for_proxies().unwrap().version();
        change.await;
        let delta = self.policy_cache.for_proxies().unwrap().changes_since(version).unwrap();
        held.retain(|item| !delta.removed_lines.contains(item) && !delta.removed_user_roles.contains(item));
        held.extend(delta.added_lines.iter().chain(&delta.added_user_roles).cloned());
        let restarted = fixture_on(self.raft.clone(), auth_enabled()).await;
        assert_eq!(held, restarted.listed().await);
        delta
    }

    async fn change_group(&self, privilege: &str, r#type: OperatePrivilegeGroupType) -> Result<(), CallError> {
        let privileges = vec![PrivilegeEntity { name: privilege.into() }];
        let request = OperatePrivilegeGroupRequest {
            group_name: "g".into(),
            privileges,
            r#type: r#type.into(),
            ..Default::default()
        };
        self.rbac.operate_privilege_group(&context(request)).await
    }

    async fn create_group_g(&self) {
        let request = CreatePrivilegeGroupRequest { group_name: "g".into(), ..Default::default() };
        self.rbac.create_privilege_group(&context(request)).await.unwrap();
    }
}

fn sizes(delta: &PolicyDelta) -> [usize; 4] {
    [&delta.added_lines, &delta.removed_lines, &delta.added_user_roles, &delta.removed_user_roles].map(Vec::len)
}

fn key(role: &str, object: &str, privilege: &str) -> GrantKey {
    GrantKey {
        role: role.into(),
        object_type: ObjectType::Collection,
        database: "default".into(),
        object: object.into(),
        privilege: privilege.into(),
    }
}

#[tokio::test]
async fn a_proxy_gets_only_the_lines_that_change() {
    use OperatePrivilegeGroupType::{AddPrivilegesToGroup, RemovePrivilegesFromGroup};
    let fixture = fixture(auth_enabled()).await;
    assert_eq!(sizes(&fixture.delta(fixture.create_user("alice")).await), [0; 4]);
    assert_eq!(fixture.delta(fixture.create_role("r", &["alice"])).await.added_user_roles, ["alice/r"]);
    let grant = async |privilege, scope| sizes(&fixture.delta(fixture.grant("r", privilege, scope)).await);
    let revoke = async |privilege, scope| {
        sizes(&fixture.delta(async { fixture.operate(REVOKE, "r", privilege, scope).await.unwrap() }).await)
    };
    assert_eq!(grant("Search", "default.a").await, [1, 0, 0, 0]);
    // Search is there already, and three of the group's privileges are global ones, which the collections share.
    assert_eq!(grant("CollectionReadOnly", "default.a").await, [13, 0, 0, 0]);
    assert_eq!(grant("CollectionReadOnly", "default.b").await[0], revoke("CollectionReadOnly", "default.b").await[1]);
    assert_eq!(revoke("Search", "default.a").await, [0; 4]);

    fixture.create_group_g().await;
    assert_eq!(grant("g", "default.c").await, [0; 4]);
    for (operation, expected) in [(AddPrivilegesToGroup, [1, 0, 0, 0]), (RemovePrivilegesFromGroup, [0, 1, 0, 0])] {
        let change = async { fixture.change_group("Insert", operation).await.unwrap() };
        assert_eq!(sizes(&fixture.delta(change).await), expected);
    }
    let drop = DropRoleRequest { role_name: "r".into(), force_drop: true, ..Default::default() };
    let delta = fixture.delta(async { fixture.rbac.drop_role(&context(drop)).await.unwrap() }).await;
    assert_eq!(sizes(&delta), [0, 14, 0, 1]);
}

#[tokio::test]
async fn a_grant_changes_the_compiled_policy_in_place() {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    // So many roles are merged into one table.
    for number in 0..9 {
        let role = roost_state_machine::state::access::CreateRole {
            name: format!("r{number}"),
            description: String::new(),
            max_roles: 20,
        };
        fixture.rbac.propose(&context(()).call, AccessCommand::CreateRole(role)).await.unwrap();
        let bind = BindRole { user: "alice".into(), role: format!("r{number}"), bind: true };
        fixture.rbac.propose(&context(()).call, AccessCommand::BindRole(bind)).await.unwrap();
    }
    let alice = fixture.policy_cache.current().unwrap().user("alice").unwrap().clone();
    for (operation, expected) in [(OperatePrivilegeType::Grant, true), (REVOKE, false)] {
        assert_ne!(alice.has_collection_grant("default", "a", &mut |_| true), expected);
        fixture.operate(operation, "r4", "Search", "default.a").await.unwrap();
        assert!(Arc::ptr_eq(fixture.policy_cache.current().unwrap().user("alice").unwrap(), &alice));
        assert_eq!(alice.has_collection_grant("default", "a", &mut |_| true), expected);
    }
}

/// Adds lines of this many bytes. Their names are longer than any stored one, so that a few are enough.
fn fill(policy: &mut ProxyPolicy, bytes: usize) -> Vec<GrantKey> {
    let mut keys = Vec::new();
    while policy.bytes() < bytes {
        let length = (bytes - policy.bytes()).min(10_000);
        keys.push(key("filler", &format!("{:0length$}", keys.len()), "*"));
        policy.add_grant(keys.last().unwrap(), &GroupMembers::new());
    }
    keys
}

#[tokio::test]
async fn no_change_grows_a_full_policy_and_each_may_shrink_it() {
    let fixture = fixture(auth_enabled()).await;
    let run = async |command: Command| fixture.rbac.metastore.propose(&context(()).call, command).await.map(drop);
    let rename = |from, to| Command::Collection(CollectionChange::Rename(rename_collection(from, to)));
    let search = |object| key("r", object, "PrivilegeSearch");
    let grant = |object| Grant { key: search(object), grantor: "root".into(), of_group: false };
    let set_condition =
        |condition: &str| AccessCommand::SetCondition(SetCondition { key: search("c"), condition: condition.into() });
    fixture.create_user("alice").await;
    fixture.create_role("r", &[]).await;
    fixture.create_group_g().await;
    run(Command::CreateCollection(create_collection("", "books"))).await.unwrap();
    for (privilege, scope) in [("Search", "default.books"), ("Search", "default.c"), ("g", "default.books")] {
        fixture.grant("r", privilege, scope).await;
    }
    run(Command::Access(set_condition("true"))).await.unwrap();
    fill(&mut fixture.policy_cache.for_proxies().unwrap(), POLICY_BYTES_MAX + 1000);

    let restore = RestoreRbac {
        users: Vec::new(),
        roles: Vec::new(),
        grants: vec![grant("d")],
        groups: Vec::new(),
        max_users: 9,
        max_roles: 9,
    };
    let bind = BindRole { user: "alice".into(), role: "r".into(), bind: true };
    let growing = [
        AccessCommand::Grant(grant("d")),
        set_condition(""),
        AccessCommand::BindRole(bind),
        AccessCommand::Restore(restore),
    ];
    for command in growing.map(Command::Access).into_iter().chain([rename("books", "more_books")]) {
        let refusal = rejection(run(command.clone()).await);
        assert!(refusal.code() == 9 && refusal.reason().contains("bytes of grants"), "{command}: {refusal}");
    }
    let grown = fixture.change_group("Insert", OperatePrivilegeGroupType::AddPrivilegesToGroup).await;
    assert_eq!(rejection(grown).code(), 9);

    run(Command::Access(AccessCommand::Grant(grant("books")))).await.unwrap();
    run(rename("books", "b")).await.unwrap();
    run(Command::Access(AccessCommand::Revoke(Revoke { key: search("b") }))).await.unwrap();
}

#[test]
fn a_policy_that_is_too_large_is_cut_and_read_again_once_it_fits() {
    let mut policy = ProxyPolicy::default();
    let keys = fill(&mut policy, REPLY_BYTES_MAX + 15_000);
    policy.add_user_role("alice", "filler");
    let frame = policy.reply(Vec::new());
    let message = roost_cluster::rpc::fields::unframe(&frame).unwrap();
    let reply = ListPolicyResponse::decode(message).unwrap();
    assert!(message.len() <= REPLY_BYTES_MAX && !policy.is_readable());
    assert_eq!((reply.user_roles.len(), keys.len() - reply.policy_infos.len()), (1, 2));
    assert_eq!(policy.reply(Vec::new()).as_ptr(), frame.as_ptr(), "all proxies share one reply");
    for (key, removed_lines) in keys.iter().zip([Some(1), None]) {
        let version = policy.version();
        policy.next_version();
        policy.remove_grant(key, &GroupMembers::new());
        assert_eq!(policy.changes_since(version).map(|delta| delta.removed_lines.len()), removed_lines);
    }
}
