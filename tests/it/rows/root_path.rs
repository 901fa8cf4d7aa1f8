//! Tests the root path in a bucket: nodes find their files only if Roost builds object paths exactly as Milvus does.

use std::net::TcpListener;

use super::life::TestEnv;
use super::operator::SESSION_S;

async fn rows_are_sorted_indexed_and_searched(root_path: &str, clean: &str) {
    // The simulated nodes store the files themselves. Roost's list requests go to this socket, which never responds.
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = vec![
        ("ROOST_OBJECT_STORAGE_ADDRESS", store.local_addr().unwrap().to_string()),
        ("ROOST_OBJECT_STORAGE_ROOT_PATH", root_path.to_owned()),
    ];
    let mut env = TestEnv::start_in_bucket(settings, SESSION_S, Some(clean)).await;
    env.insert(0..3000, 0).await;
    env.flush().await;
    env.create_index().await;
    env.wait_indexed(3000).await;
    env.load().await;
    env.check_rows("after the load").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_root_path_is_cleaned() {
    rows_are_sorted_indexed_and_searched("/tenant//milvus/", "tenant/milvus").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_can_be_at_the_top_of_a_bucket() {
    rows_are_sorted_indexed_and_searched("", "").await;
}
