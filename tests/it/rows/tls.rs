//! Nodes that accept only TLS, as Milvus' do with `internaltlsEnabled`.

use super::life::Life;
use crate::tls::Certificates;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_node_gets_its_orders_with_tls() {
    let certificates = Certificates::create().await;
    let flags = [format!("--tls={}", certificates.path("milvus"))];
    let mut life = Life::begin_with_flags(certificates.settings("prefer"), 3, None, &flags).await;
    life.insert(0..3000, 0).await;
    life.flush().await;
    life.index().await;
    life.indexed(3000).await;
    life.load().await;
    life.check("loaded").await;
    let log = std::fs::read_to_string(life.cluster.home().join("roost-sim.log")).unwrap();
    assert!(!log.contains("TLS handshake failed"), "a call came without TLS");
    life.end().await;
}
