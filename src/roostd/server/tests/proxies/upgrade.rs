//! Proxies during an upgrade of Milvus.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_reads_the_groups_again_when_the_last_node_of_2_6_has_left() {
    let nodes = without_quotas().await;
    register(&nodes[0], 11, "127.0.0.1:1").await;
    let (told, address) = start_proxy().await;
    LeaseClient::new(dial(&nodes[0].client).await).lease_grant(LeaseGrantRequest { id: 12, ttl: 600 }).await.unwrap();
    put(&nodes[0], "proxy-12", &session("proxy", 12, &address).replace("2.6.18", "3.0.0"), 12).await;
    told.wait_for("policy 7").await;
    told.wait_for("user root").await;
    told.clear();
    leave(&nodes[0], 11).await;
    told.wait_for("policy 7").await;
}
