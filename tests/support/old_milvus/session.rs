//! The lease and the session of a Milvus process, by the rules of Milvus' `sessionutil`.

use std::time::Duration;

use roost_state_machine::pb::etcd::api::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest,
};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status};

use super::{EtcdEndpoints, SESSIONS};
use crate::etcd::{EtcdClient, timed};

#[derive(Clone, Copy, Debug)]
pub struct Lease {
    pub id: i64,
    ttl: Duration,
}

impl Lease {
    pub async fn grant(etcd: &EtcdEndpoints, ttl_s: i64) -> Lease {
        let request = LeaseGrantRequest { ttl: ttl_s, id: 0 };
        let granted = etcd.insist(|mut client| async move { timed(client.lease.lease_grant(request)).await }).await;
        Lease { id: granted.id, ttl: Duration::from_secs(granted.ttl.unsigned_abs()) }
    }

    pub async fn revoke(id: i64, etcd: &EtcdEndpoints) {
        let revoke = |mut client: EtcdClient| async move {
            match timed(client.lease.lease_revoke(LeaseRevokeRequest { id })).await {
                Err(status) if status.code() != Code::NotFound => Err(status),
                _ => Ok(()),
            }
        };
        etcd.insist(revoke).await;
    }

    /// Renews the lease. Returns when Milvus would exit: the lease is gone, or the etcd is silent for two TTLs.
    pub async fn hold(self, etcd: &EtcdEndpoints) {
        loop {
            self.renew(etcd).await;
            let request = LeaseTimeToLiveRequest { id: self.id, keys: false };
            let ask = etcd.insist(|mut client| async move { timed(client.lease.lease_time_to_live(request)).await });
            if !timeout(self.ttl, ask).await.is_ok_and(|reply| reply.ttl > 0) {
                return;
            }
        }
    }

    /// Returns at a TTL of 0, or after a TTL without a renewal.
    async fn renew(self, etcd: &EtcdEndpoints) {
        let mut deadline = Instant::now() + self.ttl;
        while Instant::now() < deadline {
            if etcd.call(|client| self.renew_by_stream(client, &mut deadline)).await.is_ok() {
                return;
            }
        }
    }

    /// Like etcd's client, it takes a response at any time, not only after a request.
    async fn renew_by_stream(self, mut client: EtcdClient, deadline: &mut Instant) -> Result<(), Status> {
        // A stream that made its own requests would go on when the process is frozen, or has ended.
        let (sender, requests) = mpsc::unbounded_channel();
        let send = async {
            while sender.send(LeaseKeepAliveRequest { id: self.id }).is_ok() {
                sleep(self.ttl / 3).await;
            }
            std::future::pending().await
        };
        let receive = async {
            let silent = |_| Status::deadline_exceeded("no renewal in time");
            let opening = timeout(self.ttl / 4, client.lease.lease_keep_alive(UnboundedReceiverStream::new(requests)));
            let mut responses = opening.await.map_err(silent)??.into_inner();
            loop {
                let limit = (*deadline).min(Instant::now() + self.ttl / 2);
                match timeout_at(limit, responses.message()).await.map_err(silent)?? {
                    Some(response) if response.ttl <= 0 => return Ok(()),
                    Some(_) => *deadline = Instant::now() + self.ttl,
                    None => return Err(Status::unavailable("the stream has ended")),
                }
            }
        };
        tokio::select! {
            biased;
            outcome = receive => outcome,
            outcome = send => outcome,
        }
    }
}

/// What a process says about itself.
pub struct Session {
    pub server_id: i64,
    pub address: String,
    pub version: String,
    pub lease: Lease,
}

impl Session {
    /// Returns the write of the key `name`, which is a role, or a role with the server id.
    pub fn put(&self, name: &str) -> PutRequest {
        let role = name.split('-').next().unwrap();
        let value = json!({
            "ServerID": self.server_id,
            "ServerName": role,
            "Address": self.address,
            "Exclusive": role.ends_with("coord"),
            "TriggerKill": true,
            "Version": self.version,
            "LeaseID": self.lease.id,
            "HostName": "old-milvus",
        });
        let key = format!("{SESSIONS}{name}").into();
        PutRequest { key, value: value.to_string().into(), lease: self.lease.id, ..PutRequest::default() }
    }

    /// Writes the session's key. Never returns if the lease is gone.
    pub async fn register(&self, role: &str, etcd: &EtcdEndpoints) {
        let put = self.put(&format!("{role}-{}", self.server_id));
        etcd.put(str::from_utf8(&put.key).unwrap(), &put.value, put.lease).await;
    }
}
