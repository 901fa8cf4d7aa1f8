//! Tests of a proxy that answers, but cannot update its grants.

use std::time::Duration;

use roost::pb::etcd::api::LeaseGrantRequest;
use roost::rpc::body::grpc_reply;
use roost::rpc::fields;

use super::*;
use crate::support::eventually;

const SESSION_KEY: &str = "by-dev/meta/session/proxy-7";

#[tokio::test]
async fn a_proxy_that_confirms_no_grants_is_a_problem_and_then_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let proxy = tower::service_fn(|request: http::Request<Body>| async move {
        let is_refresh = request.uri().path().ends_with("/RefreshPolicyInfoCache");
        let _ = request.into_body().collect().await;
        let failure = || tonic::Status::internal("cannot read the policy").into_http::<Body>();
        Ok::<_, Infallible>(if is_refresh { failure() } else { grpc_reply(fields::frame(&[])) })
    });
    tokio::spawn(Server::builder().serve_with_incoming(proxy, TcpIncoming::from(listener)));
    let cluster = start(1, etcd::enabled()).await;
    let client = etcd::EtcdClient::new(&cluster.addrs(1).client);
    let lease = etcd::timed(client.lease.clone().lease_grant(LeaseGrantRequest { ttl: 600, id: 0 })).await.unwrap().id;
    let session = json!({ "ServerID": 7, "ServerName": "proxy", "Address": address, "Version": "2.6.20" });
    client.put(SESSION_KEY, session.to_string(), lease).await.unwrap();
    cluster.wait_for_problem("proxy_stale").await;
    assert!(client.get(SESSION_KEY).await.unwrap().is_some());

    cluster.ctl(&["--secret", SECRET, "--timeout", "2s", "role", "create", "readers"]).await;
    let is_gone = async || client.get(SESSION_KEY).await.unwrap().is_none().then_some(());
    eventually("the session ends", Duration::from_secs(90), is_gone).await;
}
