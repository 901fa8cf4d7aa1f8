//! Asks the nodes about their membership, for those who take one away and bring it back.

use std::time::Duration;

use anyhow::{Result, ensure};
use roost_state_machine::pb::admin::admin_client::AdminClient;
use roost_state_machine::pb::admin::{NodeStatus, Role, StatusRequest};
use tokio::time::timeout;

use super::Site;
use super::login::Login;
use crate::history::{Goal, Work};
use crate::support::client::channel;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub const fn join_goal(what: &'static str) -> Goal {
    Goal { what, work: Work::Join, collection: None, timeout: STATUS_TIMEOUT }
}

impl Site {
    pub async fn status(&self, number: u8) -> Result<NodeStatus> {
        let request = Login::secret().request(StatusRequest {});
        let mut admin = AdminClient::new(channel(&self.address(number).internal));
        Ok(timeout(STATUS_TIMEOUT, admin.status(request)).await??.into_inner())
    }

    /// Waits until these nodes vote in one cluster, and each has applied what any of them had in its log.
    pub async fn wait_until_level(&self, numbers: &[u8]) {
        let mut end = None;
        let attempt = async || {
            let statuses = futures::future::try_join_all(numbers.iter().map(|number| self.status(*number))).await?;
            let last = statuses.iter().map(|status| status.last_log_index).max().unwrap_or(0);
            // A new leader may have removed the end of a log.
            let end = last.min(*end.get_or_insert(last));
            for status in &statuses {
                let voters = status.members.iter().filter(|member| member.role() == Role::Voter);
                let voters = Vec::from_iter(voters.map(|member| member.id));
                let is_among =
                    |other: &NodeStatus| voters.contains(&other.node_id) && other.cluster_id == status.cluster_id;
                ensure!(statuses.iter().all(is_among), "node {} has the voters {voters:?}", status.node_id);
                ensure!(status.applied_index >= end, "node {} has not applied {end}", status.node_id);
            }
            Ok::<_, anyhow::Error>(())
        };
        self.history.insist(join_goal("the nodes vote"), attempt).await;
    }
}
