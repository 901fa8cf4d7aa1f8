//! Checks clients' passwords and privileges from caches, as a proxy with `authorizationEnabled` does. A change that the
//! coordinator fails to announce leaves the old right in force.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_milvus::access::{Credential, PasswordHasher};
use roost_state_machine::pb::common;
use roost_state_machine::pb::internal::ListPolicyRequest;
use roost_state_machine::pb::proxy::RefreshPolicyInfoCacheRequest;
use roost_state_machine::pb::rootcoord::GetCredentialRequest;
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use roost_state_machine::state::DEFAULT_DATABASE;
use roost_state_machine::state::access::ROOT;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::Proxy;
use super::collection::{check_status, rpc_error};
use super::policy::{Demand, Policy, op};
use super::search::invalid;
use crate::coordinator::{AuthChannel, call};
use crate::limits;
use crate::node::Node;

/// How long Milvus repeats a call to its coordinator.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(53);
/// The largest reply that Milvus accepts.
const REPLY_BYTES_MAX: usize = 512 << 20;
/// The least cost of bcrypt. A comparison takes its cost from the hash.
const HASH_COST: u32 = 4;

/// What a proxy knows about users.
pub struct AccessCaches {
    hasher: PasswordHasher,
    /// By user: the password that was verified last.
    passwords: Mutex<BTreeMap<String, Vec<u8>>>,
    policy: Mutex<Policy>,
}

impl Default for AccessCaches {
    fn default() -> Self {
        AccessCaches { hasher: PasswordHasher::new(HASH_COST), passwords: Mutex::default(), policy: Mutex::default() }
    }
}

impl AccessCaches {
    /// Discards what the last process knew, and reads the policy. Milvus does so before it registers.
    pub async fn start(&self, node: &Node) {
        self.passwords.lock().clear();
        *self.policy.lock() = loop {
            match list_policy(node).await {
                Ok(policy) => break policy,
                // A real proxy exits and is started again.
                Err(error) => tracing::warn!(node = node.number(), error.reason, "cannot read the policy"),
            }
            tokio::time::sleep(limits::RETRY_MAX).await;
        };
    }

    /// Handles InvalidateCredentialCache.
    pub(super) fn evict_password(&self, user: &str) {
        self.passwords.lock().remove(user);
    }

    /// Handles RefreshPolicyInfoCache.
    pub(super) async fn change_policy(
        self: Arc<Self>,
        node: Arc<Node>,
        request: RefreshPolicyInfoCacheRequest,
    ) -> Result<(), common::Status> {
        if request.op_type != op::REFRESH {
            return self.policy.lock().apply(request.op_type, &request.op_key).map_err(invalid);
        }
        let server_id = node.server_id();
        // Milvus finishes a refresh even if its caller has given up.
        let refresh = tokio::spawn(async move {
            let policy = list_policy(&node).await?;
            if node.server_id() == server_id {
                *self.policy.lock() = policy;
            }
            Ok(())
        });
        refresh.await.map_err(|error| rpc_error(Status::internal(error.to_string())))?
    }

    /// Returns the user of a call.
    pub(super) async fn authenticate(&self, node: &Node, metadata: &MetadataMap) -> Result<String, Status> {
        let credential = Credential::from_headers(metadata.as_ref())?;
        if self.verify(node, &credential).await {
            return Ok(credential.user);
        }
        Err(Status::unauthenticated("auth check failure, please check username and password are correct"))
    }

    /// As in Milvus, an eviction during the check does not keep the password out of the cache.
    async fn verify(&self, node: &Node, credential: &Credential) -> bool {
        if let Some(cached) = self.passwords.lock().get(&credential.user) {
            return *cached == credential.password;
        }
        let server_id = node.server_id();
        let request = GetCredentialRequest { username: credential.user.clone(), ..GetCredentialRequest::default() };
        let reply = ask(node, call!(node.world.coordinator, RootCoordClient, get_credential, request)).await;
        let Some(hash) = reply.ok().map(|reply| reply.password).filter(|hash| !hash.is_empty()) else { return false };
        let is_correct = self.hasher.verify(credential.password.clone(), Some(hash.into())).await.unwrap_or(false);
        // A proxy that is not registered hears of no change.
        if is_correct && server_id.is_some() && node.server_id() == server_id {
            self.passwords.lock().insert(credential.user.clone(), credential.password.clone());
        }
        is_correct
    }

    /// Checks a privilege. For an alias, the grants on its collection count.
    pub(super) async fn authorize(&self, proxy: &Proxy, user: &str, demand: Demand<'_>) -> Result<(), Status> {
        if user == ROOT {
            return Ok(());
        }
        let privilege = demand.privilege;
        let database = if demand.database.is_empty() { DEFAULT_DATABASE } else { demand.database };
        let mut collections = Vec::new();
        for name in demand.collections {
            let collection = proxy.collection(database, "", name).await;
            collections.push(collection.map_or_else(|_| name.clone(), |collection| collection.schema.name.clone()));
        }
        if self.policy.lock().allows(user, &Demand { privilege, database, collections: &collections }) {
            return Ok(());
        }
        let denial = format!("Privilege{privilege}: permission deny to {user} in the `{database}` database");
        Err(Status::permission_denied(denial))
    }
}

/// Makes a call to the coordinator, and gives up when Milvus does.
async fn ask<R>(node: &Node, call: impl Future<Output = Result<R, Status>>) -> Result<R, Status> {
    let reply = tokio::time::timeout(REPEAT_TIMEOUT, async {
        node.wait_reachable().await;
        call.await
    });
    reply.await.unwrap_or_else(|_| Err(Status::unavailable("the coordinator does not answer")))
}

async fn list_policy(node: &Node) -> Result<Policy, common::Status> {
    let send = |channel: AuthChannel| async move {
        let mut client = RootCoordClient::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
        client.list_policy(ListPolicyRequest::default()).await
    };
    let listing = ask(node, node.world.coordinator.call(send)).await.map_err(rpc_error)?;
    check_status(listing.status.as_ref())?;
    Ok(Policy::new(&listing))
}
