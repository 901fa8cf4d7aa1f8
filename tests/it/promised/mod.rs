//! Tests Roost's stable Rust API: the paths in `paths`, and the example in the rustdoc of `roost::client`.

mod client_example;
mod paths;

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;

use crate::manual::page::root;
use crate::support::Cluster;

/// Returns the paths in the table that follows the header `| Module | Promised items |`.
fn documented_paths(file: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(root().join(file)).unwrap();
    let lines = text.lines().map(|line| line.trim_start_matches("//! "));
    let rows = lines.skip_while(|line| *line != "| Module | Promised items |").take_while(|line| line.starts_with('|'));
    let mut paths = BTreeSet::new();
    for row in rows {
        let mut names = row.split('`').skip(1).step_by(2);
        let module = names.next().unwrap_or_default();
        paths.extend(names.map(|item| format!("{module}::{item}")));
    }
    paths
}

#[test]
fn manual_and_rustdoc_promise_the_paths_that_are_compiled() {
    let mut compiled = BTreeSet::new();
    for line in include_str!("paths.rs").lines().filter_map(|line| line.strip_prefix("use ")) {
        let (module, items) = line.rsplit_once("::").unwrap();
        let items = items.trim_matches(['{', '}', ';']).split(", ");
        compiled.extend(items.map(|item| format!("{module}::{item}")));
    }
    assert_eq!(documented_paths("docs/reference/rust.md"), compiled);
    assert_eq!(documented_paths("src/roostd/lib.rs"), compiled);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_of_the_client_runs() {
    let cluster = Cluster::start(1).await;
    // The leader calls a worker at its address.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (first_id, earlier) = client_example::visit(cluster.endpoints(), None, address.clone()).await.unwrap();
    let (second_id, later) = client_example::visit(cluster.endpoints(), None, address).await.unwrap();
    assert!(first_id != second_id && earlier < later, "{first_id} at {earlier}, {second_id} at {later}");
    let listed = cluster.ctl(&["-o", "json", "node", "list"]).await.json();
    assert_eq!(listed["nodes"], serde_json::json!([]), "both have left");
}
