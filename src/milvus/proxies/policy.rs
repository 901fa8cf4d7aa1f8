//! Brings a proxy's grants up to date: by the lines that changed if its state is known, or else by a full refresh.

use std::sync::Arc;
use std::time::Instant;

use roost_cluster::leader::Leader;
use roost_state_machine::limits;

use super::calls::{Client, PolicyOp, ProxyError, change_policy};
use super::connection::ProxyContext;
use crate::access::proxy_policy::PolicyDelta;

/// Each role of a user takes a call, after which the proxy compiles its policy. Beyond this, a refresh is cheaper.
const USER_ROLE_CALLS_MAX: usize = 8;
/// Separates the lines of one call.
const SEPARATOR: &str = "|";

/// Returns the version that the proxy has afterwards, if that is certain. `known` is the one that it has now.
pub(super) async fn update(
    client: &Client,
    leader: &Leader,
    ctx: &Arc<ProxyContext>,
    known: Option<u64>,
) -> Result<Option<u64>, ProxyError> {
    let delta = known.map(|version| changes_since(ctx, version)).transpose()?.flatten();
    let Some((version, ops)) = delta.and_then(|delta| Some((delta.version, to_ops(delta)?))) else {
        return refresh(client, leader, ctx).await;
    };
    // The task must outlive the term, see `send_ops`.
    let sending = tokio::spawn(send_ops(client.clone(), leader.clone(), ctx.clone(), ops));
    sending.await.map_err(ProxyError::local)?.map(|()| Some(version))
}

fn changes_since(ctx: &ProxyContext, version: u64) -> Result<Option<PolicyDelta>, ProxyError> {
    Ok(ctx.policy.for_proxies().map_err(ProxyError::local)?.changes_since(version))
}

/// Returns the calls for a delta, removals first, or `None` if it needs a refresh.
fn to_ops(delta: PolicyDelta) -> Option<Vec<(PolicyOp, String)>> {
    let PolicyDelta { removed_lines, removed_user_roles, added_lines, added_user_roles, .. } = delta;
    let has_separator = removed_lines.iter().chain(&added_lines).any(|line| line.contains(SEPARATOR));
    if has_separator || removed_user_roles.len() + added_user_roles.len() > USER_ROLE_CALLS_MAX {
        return None;
    }
    let mut ops = vec![(PolicyOp::RevokePrivilege, removed_lines.join(SEPARATOR))];
    ops.extend(removed_user_roles.into_iter().map(|key| (PolicyOp::RemoveUserFromRole, key)));
    ops.push((PolicyOp::GrantPrivilege, added_lines.join(SEPARATOR)));
    ops.extend(added_user_roles.into_iter().map(|key| (PolicyOp::AddUserToRole, key)));
    ops.retain(|(_, key)| !key.is_empty());
    Some(ops)
}

/// A deposed leader's late call could restore a right that its successor has removed, and a proxy cannot tell. So
/// unless this node still leads afterwards, the proxy must read the whole policy.
async fn send_ops(
    client: Client,
    leader: Leader,
    ctx: Arc<ProxyContext>,
    ops: Vec<(PolicyOp, String)>,
) -> Result<(), ProxyError> {
    if ops.is_empty() {
        return Ok(());
    }
    let mut result = Ok(());
    for (op, key) in ops {
        result = change_policy(client.clone(), op, key).await;
        if result.is_err() {
            break;
        }
    }
    let is_leader = ctx.oracle.allocate(1, Instant::now() + limits::PROXY_CALL_TIMEOUT).await.is_ok();
    if is_leader && leader.raft().leadership().borrow().term == leader.term() {
        return result;
    }
    change_policy(client, PolicyOp::Refresh, String::new()).await?;
    Err(ProxyError::local("this node may no longer lead"))
}

/// The proxy reads the policy from any node, so its version is certain only if nothing changes meanwhile.
async fn refresh(client: &Client, leader: &Leader, ctx: &ProxyContext) -> Result<Option<u64>, ProxyError> {
    let version = || ctx.policy.for_proxies().map(|policy| policy.version()).map_err(ProxyError::local);
    let before = version()?;
    change_policy(client.clone(), PolicyOp::Refresh, String::new()).await?;
    let is_current = leader.raft().read_barrier(Instant::now() + limits::PROXY_CALL_TIMEOUT).await.is_ok();
    Ok((is_current && version()? == before).then_some(before))
}
