//! An etcd client with several addresses. Like that of Milvus, it logs in, and moves to the next after a failure.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use roost_state_machine::pb::etcd::api::auth_client::AuthClient;
use roost_state_machine::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_state_machine::pb::etcd::api::request_op::Request;
use roost_state_machine::pb::etcd::api::{AuthenticateRequest, Compare, PutRequest, RequestOp, TxnRequest};
use roost_state_machine::pb::etcd::kv::KeyValue;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::client::channel;
use crate::etcd::{EtcdClient, timed};

const RETRY_DELAY: Duration = Duration::from_millis(100);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct EtcdEndpoints {
    addresses: Vec<String>,
    /// That of the user root.
    password: Option<String>,
    connection: Arc<Mutex<Connection>>,
}

#[derive(Default)]
struct Connection {
    failures: usize,
    client: Option<EtcdClient>,
}

impl EtcdEndpoints {
    pub fn new(addresses: Vec<String>, password: Option<&str>) -> Self {
        EtcdEndpoints { addresses, password: password.map(str::to_owned), connection: Arc::default() }
    }

    /// Returns a client that does not share this one's connection.
    pub fn fresh(&self) -> Self {
        EtcdEndpoints { connection: Arc::default(), ..self.clone() }
    }

    /// Makes one attempt. A failure returns after a pause.
    pub async fn call<T, F>(&self, call: impl FnOnce(EtcdClient) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let outcome = async { call(self.connect().await?).await }.await;
        if outcome.is_err() {
            self.move_on();
            sleep(RETRY_DELAY).await;
        }
        outcome
    }

    /// Repeats a call until it succeeds.
    pub async fn insist<T, F>(&self, call: impl Fn(EtcdClient) -> F) -> T
    where
        F: Future<Output = Result<T, Status>>,
    {
        loop {
            if let Ok(value) = self.call(&call).await {
                return value;
            }
        }
    }

    pub async fn get(&self, key: &str) -> Option<KeyValue> {
        self.insist(|client| async move { client.get(key).await }).await
    }

    pub async fn get_prefix(&self, prefix: &str) -> Vec<KeyValue> {
        self.insist(|client| async move { client.get_prefix(prefix).await }).await
    }

    pub async fn put(&self, key: &str, value: &[u8], lease: i64) {
        self.insist(|client| async move { client.put(key, value, lease).await }).await;
    }

    /// Tries once to write, if `key` was last changed at this revision. Revision 0 stands for an absent key.
    pub async fn put_if(&self, key: &str, revision: i64, puts: Vec<PutRequest>) -> bool {
        let compare = vec![Self::unchanged(key, revision)];
        let success = puts.into_iter().map(|put| RequestOp { request: Some(Request::RequestPut(put)) }).collect();
        let txn = TxnRequest { compare, success, failure: Vec::new() };
        let reply = self.call(|mut client| async move { timed(client.kv.txn(txn)).await }).await;
        reply.is_ok_and(|reply| reply.succeeded)
    }

    /// Returns the condition that `key` was last changed at this revision.
    pub fn unchanged(key: &str, revision: i64) -> Compare {
        Compare {
            key: key.into(),
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        }
    }

    fn move_on(&self) {
        let mut connection = self.connection.lock().unwrap();
        connection.failures += 1;
        connection.client = None;
    }

    async fn connect(&self) -> Result<EtcdClient, Status> {
        let address = match &*self.connection.lock().unwrap() {
            Connection { client: Some(client), .. } => return Ok(client.clone()),
            Connection { failures, .. } => &self.addresses[failures % self.addresses.len()],
        };
        let client = match self.password.clone() {
            None => EtcdClient::new(address),
            Some(password) => {
                let mut auth = AuthClient::new(channel(address));
                let login =
                    timeout(LOGIN_TIMEOUT, auth.authenticate(AuthenticateRequest { name: "root".into(), password }));
                let reply = login.await.map_err(|_| Status::deadline_exceeded("no login in time"))??;
                EtcdClient::with_token(address, reply.into_inner().token.parse().unwrap())
            }
        };
        self.connection.lock().unwrap().client = Some(client.clone());
        Ok(client)
    }
}
