//! Verifies the password of a client's call: the user's current one, or the previous one during an overlap.

use http::HeaderMap;
use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::state::access::ROOT;
use tonic::Status;

use super::{AccessGuard, Caller, client_ip};
use crate::access::credential::{self, Credential};
use crate::access::policy::UserPolicy;
use crate::access::root;

impl AccessGuard {
    /// Returns the caller if its password is correct.
    pub async fn authenticate(&self, headers: &HeaderMap, call: &Call) -> Result<Caller, Status> {
        self.log_in(Credential::from_headers(headers)?, call).await
    }

    /// Like [`AccessGuard::authenticate`], for a credential that is already parsed.
    pub async fn log_in(&self, credential: Credential, call: &Call) -> Result<Caller, Status> {
        if self.security.refuses_published_password && root::has_published_password(&credential) {
            return Err(Status::unauthenticated(root::PUBLISHED_PASSWORD_REFUSED));
        }
        let result = tokio::time::timeout_at(call.deadline.into(), self.verify(credential, call));
        result.await.map_err(|_| Status::deadline_exceeded("timed out while checking the password"))?
    }

    async fn verify(&self, credential: Credential, call: &Call) -> Result<Caller, Status> {
        let cached = self.policy()?.user(&credential.user).cloned();
        let caller = |generation| Caller { name: credential.user.as_str().into(), generation };
        if let Some(generation) = self.check_password(&credential, cached.as_deref(), call).await? {
            return Ok(caller(generation));
        }
        // Another node may have just created the user or changed its password.
        self.read_barrier(call).await?;
        let latest = self.policy()?.user(&credential.user).cloned();
        if latest.is_none() && credential.user == ROOT {
            // Clients retry this, whereas they give up after a wrong password.
            return Err(Status::unavailable("the cluster is new, and has not created the user root yet"));
        }
        let is_unchanged =
            latest.as_ref().map(|policy| policy.generation) == cached.as_ref().map(|policy| policy.generation);
        if is_unchanged {
            return Err(credential::auth_failure());
        }
        self.check_password(&credential, latest.as_deref(), call)
            .await?
            .map(caller)
            .ok_or_else(credential::auth_failure)
    }

    /// Returns the generation (the unique version number) of the user's password that the credential matches.
    async fn check_password(
        &self,
        credential: &Credential,
        user: Option<&UserPolicy>,
        call: &Call,
    ) -> Result<Option<u64>, Status> {
        let cached = || {
            self.token_cache.generation(&credential.token).filter(|known| user.is_some_and(|user| user.accepts(*known)))
        };
        if let Some(generation) = cached() {
            return Ok(Some(generation));
        }
        let check = async {
            // An earlier call in the queue may have had the same password.
            if let Some(generation) = cached() {
                return Ok(Some(generation));
            }
            let Some(user) = user else {
                return self.hasher.verify(credential.password.clone(), None).await.map(|_| None);
            };
            for (generation, hash) in Vec::from_iter(user.passwords()) {
                if self.hasher.verify(credential.password.clone(), Some(hash.into())).await? {
                    self.token_cache.insert(&credential.token, generation);
                    return Ok(Some(generation));
                }
            }
            Ok::<_, CallError>(None)
        };
        let overloaded = || Rejection::TooManyRequests { detail: "too many password checks at once".into() };
        match self.queues.run(&client_ip(&call.source), check).await.unwrap_or_else(|| Err(overloaded().into())) {
            Ok(generation) => Ok(generation),
            Err(CallError::Rejected(rejection) | CallError::Committed(rejection)) => Err(rejection.to_tonic()),
            Err(CallError::Retry(error)) => Err(Status::unavailable(error.to_string())),
        }
    }

    /// Whether the caller has sent a password that proxies know under the name of its stand-in.
    pub fn needs_stand_in(&self, caller: &Caller) -> bool {
        let Ok(policy) = self.policy() else { return false };
        let previous = policy.user(&caller.name).and_then(|user| user.previous.as_ref());
        previous.is_some_and(|previous| previous.is_routed && previous.generation == caller.generation)
    }
}
