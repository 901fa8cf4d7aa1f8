//! The root path in a bucket: nodes find their files only if Roost names them as Milvus would.

use std::net::TcpListener;

use super::life::Life;
use super::operator::SESSION_S;

async fn rows_are_sorted_indexed_and_searched(root_path: &str, clean: &str) {
    // The nodes keep the files themselves. Roost's listing goes here, and is never answered.
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = vec![
        ("ROOST_OBJECT_STORAGE_ADDRESS", store.local_addr().unwrap().to_string()),
        ("ROOST_OBJECT_STORAGE_ROOT_PATH", root_path.to_owned()),
    ];
    let mut life = Life::begin_in_bucket(settings, SESSION_S, Some(clean)).await;
    life.insert(0..3000, 0).await;
    life.flush().await;
    life.index().await;
    life.indexed(3000).await;
    life.load().await;
    life.check("after the load").await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_root_path_is_cleaned() {
    rows_are_sorted_indexed_and_searched("/tenant//milvus/", "tenant/milvus").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_can_be_at_the_top_of_a_bucket() {
    rows_are_sorted_indexed_and_searched("", "").await;
}
