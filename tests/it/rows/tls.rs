//! Tests Milvus nodes that accept only TLS, as they do with `internaltlsEnabled`.

use super::life::TestEnv;
use crate::tls::Certificates;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_node_gets_its_orders_with_tls() {
    let certificates = Certificates::create().await;
    let flags = [format!("--tls={}", certificates.path("milvus"))];
    let mut env = TestEnv::start_with_flags(certificates.settings("prefer"), 3, None, &flags).await;
    env.insert(0..3000, 0).await;
    env.flush().await;
    env.create_index().await;
    env.wait_indexed(3000).await;
    env.load().await;
    env.check_rows("loaded").await;
    let log = std::fs::read_to_string(env.cluster.home().join("roost-sim.log")).unwrap();
    assert!(!log.contains("TLS handshake failed"), "a call came without TLS");
    env.finish().await;
}
