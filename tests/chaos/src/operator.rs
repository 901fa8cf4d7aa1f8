//! An operator's commands. Each is sent to any node that answers, until it succeeds or is finally refused.

use std::time::Duration;

use anyhow::{Result, bail};
use roost_core::pb::admin::admin_client::AdminClient;
use roost_core::pb::admin::{
    Address, LeaderTransferRequest, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberReplaceRequest,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::cluster::{ASK_EVERY, Cluster};

/// Removing the leader waits for a new one.
const CHANGE: Duration = Duration::from_secs(10);

/// One change of the members.
#[derive(Clone, Debug)]
pub enum Change {
    Add(u64, Address),
    Promote(u64),
    Remove(u64),
}

impl Change {
    async fn ask(&self, admin: &mut AdminClient<Channel>) -> Result<(), Status> {
        let answer = match self.clone() {
            Change::Add(id, address) => admin.member_add(MemberAddRequest { id, address: Some(address) }).await,
            Change::Promote(id) => admin.member_promote(MemberPromoteRequest { id, force: false }).await,
            Change::Remove(id) => admin.member_remove(MemberRemoveRequest { id, force: false }).await,
        };
        answer.map(drop)
    }
}

impl Cluster {
    /// Requests a transfer of leadership to the node at `place`. Its success does not matter.
    pub async fn transfer(&mut self, place: usize) -> Result<()> {
        let to = Some(self.node(place)?.id);
        for asked in self.places() {
            let mut admin = self.admin(asked);
            let call = admin.leader_transfer(LeaderTransferRequest { to, timeout_ms: 2000 });
            if matches!(timeout(Duration::from_secs(3), call).await, Ok(Ok(_))) {
                break;
            }
        }
        Ok(())
    }

    /// Changes the members. Returns the reason if the leader refuses the change in the cluster's current state:
    /// `no-quorum`, `lagging`.
    pub async fn change(&self, change: &Change, within: Duration) -> Result<Result<(), String>> {
        let deadline = Instant::now() + within;
        let (mut why, mut unknown) = (String::new(), false);
        while Instant::now() < deadline {
            for asked in self.places() {
                let status = match timeout(CHANGE, change.ask(&mut self.admin(asked))).await {
                    Ok(Ok(())) => return Ok(Ok(())),
                    Ok(Err(status)) => status,
                    Err(_) => Status::deadline_exceeded("no answer"),
                };
                let reason = status.metadata().get("roost-reason").and_then(|reason| reason.to_str().ok());
                match (reason, status.code()) {
                    (Some(reason @ ("no-quorum" | "lagging")), _) => return Ok(Err(reason.to_owned())),
                    // An earlier call without an answer has made the change.
                    (_, Code::NotFound) if unknown && matches!(change, Change::Remove(_)) => return Ok(Ok(())),
                    (_, Code::NotFound | Code::InvalidArgument) => bail!("{change:?} is refused: {status}"),
                    _ => {}
                }
                unknown |= reason.is_none();
                why = status.to_string();
            }
            sleep(ASK_EVERY).await;
        }
        bail!("{change:?} neither succeeded nor was refused within {within:?}: {why}")
    }

    /// Replaces the node at `place` with a new one at the free place. Repeats the call until it has finished.
    pub async fn replace(&mut self, place: usize, within: Duration) -> Result<()> {
        let old_id = self.node(place)?.id;
        let free = self.newcomer(place)?;
        self.node(free)?.start()?;
        let new_id = self.node(free)?.id;
        let new_address = Some(self.address(free));
        let request = MemberReplaceRequest { old_id, new_id, new_address, force: false };
        let deadline = Instant::now() + within;
        let mut why = String::new();
        while Instant::now() < deadline {
            for asked in self.places().into_iter().filter(|asked| *asked != free) {
                let mut admin = self.admin(asked);
                match timeout(deadline - Instant::now(), follow(&mut admin, request.clone())).await {
                    Ok(Ok(())) => return self.clear(place),
                    Ok(Err(status)) => why = status.to_string(),
                    Err(_) => why = "no end".into(),
                }
                if Instant::now() > deadline {
                    break;
                }
            }
            sleep(ASK_EVERY).await;
        }
        bail!("node {old_id} was not replaced by node {new_id} within {within:?}: {why}")
    }
}

/// Follows a replacement until it has finished.
async fn follow(admin: &mut AdminClient<Channel>, request: MemberReplaceRequest) -> Result<(), Status> {
    let mut progress = admin.member_replace(request).await?.into_inner();
    while progress.message().await?.is_some() {}
    Ok(())
}
