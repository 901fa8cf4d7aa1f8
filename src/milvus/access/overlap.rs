//! Changes a password with an overlap, and ends the overlap at its time. `src/state_machine/state/access/overlap.rs`
//! explains the steps.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::leader::cleanup::CleanupTask;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::access::{Overlap, RotatePasswordRequest};
use roost_state_machine::pb::store;
use roost_state_machine::state::access::{ADMIN, AccessView, EndOverlap, ROOT, RotatePassword, RotationStep};

use super::policy::UserPolicy;
use super::{RbacManager, validate_bcrypt_hash};

/// Longer than any rollout. A password that works for longer has not been changed.
const OVERLAP_MAX: Duration = Duration::from_hours(30 * 24);
/// The time in which a call that was forwarded under the user's own name reaches its proxy, and is checked there. A
/// check that ends after the last step puts the old password back into the proxy's cache.
const IN_FLIGHT_TIME: Duration = Duration::from_secs(3);

pub(super) fn has_run_out(previous: &store::PreviousPassword) -> bool {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() >= Duration::from_millis(previous.until_ms)
}

impl UserPolicy {
    /// Returns the generation and the hash of each password that works now, the current one first.
    pub(super) fn passwords(&self) -> impl Iterator<Item = (u64, &str)> {
        let previous = self.previous.iter().filter(|row| row.generation != self.generation && !has_run_out(row));
        [(self.generation, &*self.password_hash)]
            .into_iter()
            .chain(previous.map(|row| (row.generation, row.password_hash.as_str())))
    }

    pub(super) fn accepts(&self, generation: u64) -> bool {
        self.passwords().any(|(other, _)| other == generation)
    }

    /// Returns the roles that proxies give to the stand-in for the previous password.
    pub(super) fn stand_in_roles(&self) -> Vec<&str> {
        let Some(previous) = &self.previous else { return Vec::new() };
        self.roles.iter().map(|role| &*role.name).chain(previous.is_unrestricted.then_some(ADMIN)).collect()
    }
}

impl RbacManager {
    /// Must run on the leader. Each step returns once the proxies have it.
    pub(super) async fn rotate_password(&self, call: &Call, request: RotatePasswordRequest) -> Result<(), CallError> {
        let RotatePasswordRequest { user, password_hash, overlap_ms } = request;
        validate_bcrypt_hash(&password_hash)?;
        if overlap_ms == 0 || Duration::from_millis(overlap_ms) > OVERLAP_MAX {
            return Err(Rejection::invalid("an overlap must be longer than 0, and at most 30 days").into());
        }
        self.check_not_published(&user, &password_hash).await?;
        let is_unrestricted = user == ROOT && !self.security.root_should_bind_role;
        let rotate = |step| self.propose(call, RotatePassword { user: user.clone(), is_unrestricted, step });
        rotate(RotationStep::Announce).await?;
        rotate(RotationStep::Route).await?;
        tokio::time::sleep(IN_FLIGHT_TIME).await;
        rotate(RotationStep::Replace { password_hash, overlap_ms }).await
    }

    /// Must run on the leader.
    pub(super) async fn end_overlap(&self, call: &Call, user: String) -> Result<(), CallError> {
        if self.metastore.view(call).await?.access().user(&user)?.is_none() {
            return self.reject(call, Rejection::invalid("user not found")).await;
        }
        self.propose(call, EndOverlap { user, only_if_due: false }).await
    }

    pub(super) async fn overlaps(&self, call: &Call) -> Result<Vec<Overlap>, CallError> {
        let read = |view: AccessView<'_>| {
            let mut overlaps = Vec::new();
            for (user, previous) in view.previous_passwords()? {
                if view.user(&user)?.is_some_and(|row| row.generation != previous.generation) {
                    overlaps.push(Overlap { user, until_ms: Some(previous.until_ms) });
                }
            }
            Ok(overlaps)
        };
        self.read(call, read).await
    }
}

/// Deletes the previous passwords that have run out, so that proxies forget them too.
pub struct OverlapEnder;

#[tonic::async_trait]
impl CleanupTask for OverlapEnder {
    fn name(&self) -> &'static str {
        "password overlaps"
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        let passwords = leader.view()?.access().previous_passwords()?;
        for (user, _) in passwords.into_iter().filter(|(_, previous)| has_run_out(previous)) {
            leader.propose(EndOverlap { user, only_if_due: true }).await?;
        }
        Ok(())
    }
}
