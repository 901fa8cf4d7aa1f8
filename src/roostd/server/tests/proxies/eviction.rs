//! Tests that a proxy gets each change of rights as a difference, and is out if it cannot take one.

use super::*;

fn search_grant(operation: OperatePrivilegeType) -> OperatePrivilegeV2Request {
    OperatePrivilegeV2Request {
        role: Some(RoleEntity { name: "public".into(), description: String::new() }),
        grantor: Some(GrantorEntity { user: None, privilege: Some(PrivilegeEntity { name: "Search".into() }) }),
        r#type: operation.into(),
        db_name: "default".into(),
        collection_name: "c".into(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_reaches_a_proxy_as_one_line_unless_an_update_has_failed() {
    const LINE: &str = r#"{"PType":"p","V0":"public","V1":"Collection-default.c","V2":"PrivilegeSearch"}"#;
    let nodes = without_quotas().await;
    let mut client = nodes[1].milvus().await;
    let (recorder, address) = start_proxy().await;
    register(&nodes[0], 11, &address).await;
    recorder.wait_for("policy 7").await;
    // This returns after the proxy's first update.
    assert_ok(client.create_collection(new_collection("c"))).await;
    recorder.clear();
    for operation in [OperatePrivilegeType::Grant, OperatePrivilegeType::Revoke] {
        assert_ok(client.operate_privilege_v2(search_grant(operation))).await;
    }
    assert_eq!(*recorder.lines.lock(), [format!("policy 3 {LINE}"), format!("policy 4 {LINE}")]);

    recorder.unready.store(true, Ordering::Relaxed);
    assert_ok(client.operate_privilege_v2(search_grant(OperatePrivilegeType::Grant))).await;
    recorder.unready.store(false, Ordering::Relaxed);
    recorder.wait_for("policy 7").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_rights_ends_the_session_of_a_proxy_whose_internal_port_is_closed() {
    const TTL_S: u64 = 6;
    let nodes = without_quotas().await;
    let mut client = nodes[1].milvus().await;
    register_with_ttl(&nodes[0], 11, "127.0.0.1:1", TTL_S as i64).await;
    wait_for_proxies(&nodes[0], &[11]).await;
    assert_ok(client.create_collection(new_collection("c"))).await;
    let has_lease =
        || roost_state_machine::state::keyspace::lease(nodes[0].raft.view().unwrap().as_ref(), 11).unwrap().is_some();
    assert!(has_lease(), "a new collection takes nothing away");

    let began = Instant::now();
    assert_ok(client.operate_privilege_v2(search_grant(OperatePrivilegeType::Grant))).await;
    assert!(!has_lease());
    assert!(began.elapsed() > Duration::from_secs(TTL_S / 3), "the proxy learns of it at its next keep-alive");
    wait_for_proxies(&nodes[0], &[]).await;
}
