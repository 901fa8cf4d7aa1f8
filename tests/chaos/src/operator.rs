//! Operator commands against the cluster. Each is retried on every node until it succeeds or is definitely rejected.

use std::time::Duration;

use anyhow::{Result, bail};
use roost_state_machine::pb::admin::admin_client::AdminClient;
use roost_state_machine::pb::admin::{
    Address, LeaderTransferRequest, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberReplaceRequest,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::cluster::{Cluster, POLL_INTERVAL};

/// Long, because removing the leader waits for an election.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub enum MemberChange {
    Add(u64, Address),
    Promote(u64),
    Remove(u64),
}

impl MemberChange {
    async fn send(&self, admin: &mut AdminClient<Channel>) -> Result<(), Status> {
        let response = match self.clone() {
            MemberChange::Add(id, address) => admin.member_add(MemberAddRequest { id, address: Some(address) }).await,
            MemberChange::Promote(id) => admin.member_promote(MemberPromoteRequest { id, force: false }).await,
            MemberChange::Remove(id) => admin.member_remove(MemberRemoveRequest { id, force: false }).await,
        };
        response.map(drop)
    }
}

impl Cluster {
    /// Requests a leadership transfer to the node in `slot`, and ignores failures.
    pub async fn transfer_leader(&mut self, slot: usize) -> Result<()> {
        let to = Some(self.node(slot)?.id);
        for via in self.slots() {
            let mut admin = self.admin(via);
            let call = admin.leader_transfer(LeaderTransferRequest { to, timeout_ms: 2000 });
            if matches!(timeout(Duration::from_secs(3), call).await, Ok(Ok(_))) {
                break;
            }
        }
        Ok(())
    }

    /// The inner error is the reason if the leader rejects the change in the current state: `no-quorum` or `lagging`.
    pub async fn change_members(&self, change: &MemberChange, limit: Duration) -> Result<Result<(), String>> {
        let deadline = Instant::now() + limit;
        let mut last_error = String::new();
        let mut maybe_applied = false;
        while Instant::now() < deadline {
            for via in self.slots() {
                let status = match timeout(CHANGE_TIMEOUT, change.send(&mut self.admin(via))).await {
                    Ok(Ok(())) => return Ok(Ok(())),
                    Ok(Err(status)) => status,
                    Err(_) => Status::deadline_exceeded("no answer"),
                };
                let reason = status.metadata().get("roost-reason").and_then(|reason| reason.to_str().ok());
                match (reason, status.code()) {
                    (Some(reason @ ("no-quorum" | "lagging")), _) => return Ok(Err(reason.to_owned())),
                    // An earlier call whose response was lost has already removed the member.
                    (_, Code::NotFound) if maybe_applied && matches!(change, MemberChange::Remove(_)) => {
                        return Ok(Ok(()));
                    }
                    (_, Code::NotFound | Code::InvalidArgument) => bail!("{change:?} is refused: {status}"),
                    _ => {}
                }
                maybe_applied |= reason.is_none();
                last_error = status.to_string();
            }
            sleep(POLL_INTERVAL).await;
        }
        bail!("{change:?} neither succeeded nor was refused within {limit:?}: {last_error}")
    }

    /// Replaces the node in `slot` with a new node in the free slot. Retries until the replacement has finished.
    pub async fn replace_node(&mut self, slot: usize, limit: Duration) -> Result<()> {
        let old_id = self.node(slot)?.id;
        let free = self.create_spare_node(slot)?;
        self.node(free)?.start()?;
        let new_id = self.node(free)?.id;
        let new_address = Some(self.address(free));
        let request = MemberReplaceRequest { old_id, new_id, new_address, force: false };
        let deadline = Instant::now() + limit;
        let mut last_error = String::new();
        while Instant::now() < deadline {
            for via in self.slots().into_iter().filter(|via| *via != free) {
                let mut admin = self.admin(via);
                match timeout(deadline - Instant::now(), run_replace(&mut admin, request.clone())).await {
                    Ok(Ok(())) => return self.remove_node(slot),
                    Ok(Err(status)) => last_error = status.to_string(),
                    Err(_) => last_error = "no end".into(),
                }
                if Instant::now() > deadline {
                    break;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        bail!("node {old_id} was not replaced by node {new_id} within {limit:?}: {last_error}")
    }
}

/// Starts a member replacement and reads its progress stream to the end.
async fn run_replace(admin: &mut AdminClient<Channel>, request: MemberReplaceRequest) -> Result<(), Status> {
    let mut progress = admin.member_replace(request).await?.into_inner();
    while progress.message().await?.is_some() {}
    Ok(())
}
