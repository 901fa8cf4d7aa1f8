//! Tests of `cluster.join`. A node's number in a test determines its name and ports, and may differ from its member id.

mod healing;
mod histories;
mod operator;

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net;

use tokio::net::{TcpStream, UnixDatagram};

use crate::http::get;
use crate::support::{Cluster, ctl, soon};

const ALL: [u64; 3] = [1, 2, 3];

fn prepare_cluster() -> Cluster {
    let mut cluster = Cluster::prepare(0, Vec::new());
    for node in ALL {
        cluster.configure_join(node, &ALL);
    }
    cluster
}

async fn bootstrap_cluster() -> Cluster {
    let mut cluster = prepare_cluster();
    cluster.start_all();
    assert_eq!(wait_for_voters(&cluster, &ALL).await, ALL);
    cluster
}

fn wipe(cluster: &mut Cluster, node: u64) {
    cluster.node(node).kill();
    fs::remove_dir_all(cluster.node(node).data_dir()).unwrap();
}

/// Waits until exactly these nodes are members, and each is a ready voter with the right name. Returns their ids.
async fn wait_for_voters(cluster: &Cluster, nodes: &[u64]) -> Vec<u64> {
    for node in nodes {
        soon("the node is ready", async || (get(&cluster.addrs(*node).http, "/readyz").await.0 == 200).then_some(()))
            .await;
    }
    soon("the nodes vote", async || {
        let list = ctl::run(&[cluster.addrs(nodes[0]).internal], &["-o", "json", "member", "list"]).await.json();
        let members = list["members"].as_array().filter(|members| members.len() == nodes.len())?;
        let id = |node: &u64| {
            let member = members.iter().find(|member| member["name"] == format!("roost-{node}"))?;
            let is_placed = member["address"]["internal"] == cluster.addrs(*node).internal;
            member["id"].as_u64().filter(|_| member["role"] == "voter" && is_placed)
        };
        nodes.iter().map(id).collect()
    })
    .await
}

/// Waits until the node gives this reason for not serving.
async fn wait_until_blocked(cluster: &Cluster, node: u64, reason: &str) {
    let at = cluster.addrs(node);
    soon(reason, async || {
        let (code, text) = get(&at.http, "/readyz").await;
        (code == 503 && text.contains(reason)).then_some(())
    })
    .await;
    assert_eq!(get(&at.http, "/livez").await.0, 200);
    assert!(TcpStream::connect(&at.client).await.is_err() && TcpStream::connect(&at.internal).await.is_err());
    assert!(cluster.log_of(node).contains(reason));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_founded_only_by_all_listed_nodes() {
    let mut cluster = prepare_cluster();
    cluster.configure_join(3, &[3, 1, 2]);
    let socket = cluster.home().join("notify");
    let supervisor = UnixDatagram::bind(&socket).unwrap();
    cluster.node(3).settings.push(("NOTIFY_SOCKET", socket.display().to_string()));
    let abstract_name = net::SocketAddr::from_abstract_name(socket.display().to_string()).unwrap();
    let abstract_supervisor = net::UnixDatagram::bind_addr(&abstract_name).unwrap();
    abstract_supervisor.set_nonblocking(true).unwrap();
    cluster.node(1).settings.push(("NOTIFY_SOCKET", format!("@{}", socket.display())));
    for node in [3, 1] {
        cluster.node(node).start();
        wait_until_blocked(&cluster, node, "a new one needs all").await;
    }
    cluster.stop(3).await;
    for expected in ["READY=1", "STOPPING=1"] {
        let mut state = Vec::with_capacity(64);
        soon(expected, async || supervisor.try_recv_buf(&mut state).ok()).await;
        assert_eq!(state, expected.as_bytes());
    }
    let mut state = [0; 64];
    let length = soon("a state at the abstract socket", async || abstract_supervisor.recv(&mut state).ok()).await;
    assert_eq!(&state[..length], b"READY=1");
    assert!(!cluster.log_of(3).contains("WARN"));
    assert_eq!(cluster.node(3).data_dir().metadata().unwrap().permissions().mode() & 0o777, 0o700);
    cluster.node(2).start();
    cluster.node(3).start();
    assert_eq!(wait_for_voters(&cluster, &ALL).await, ALL);
    cluster.hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_grows_and_all_nodes_move() {
    let mut cluster = Cluster::prepare(0, Vec::new());
    for node in [1, 2] {
        cluster.configure_join(node, &[1]);
        cluster.node(node).start();
    }
    assert_eq!(wait_for_voters(&cluster, &[1, 2]).await, [1, 2]);
    cluster.kill_all();
    for (from, to) in [(1, 4), (2, 3)] {
        cluster.configure_join(to, &[3, 4]);
        fs::rename(cluster.node(from).data_dir(), cluster.node(to).data_dir()).unwrap();
        cluster.node(to).start();
    }
    assert_eq!(wait_for_voters(&cluster, &[3, 4]).await, [2, 1]);
}
