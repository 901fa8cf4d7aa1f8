//! `roostctl member replace`: streams the leader's progress reports, and fails if the replacement stalls.

use roost_state_machine::pb::admin::{MemberReplaceProgress, MemberReplaceRequest, ReplacePhase};
use tokio::time::{Instant, sleep};

use super::{MemberList, fetch_members};
use crate::confirm::confirm;
use crate::context::Context;
use crate::exit::{CtlError, one_line};
use crate::limits;
use crate::output::note;
use crate::session::StreamError;

/// The latest report, and the time when a report last showed progress.
struct Progress {
    last: MemberReplaceProgress,
    advanced_at: Instant,
}

impl Progress {
    fn update(&mut self, report: MemberReplaceProgress) {
        if report.phase != self.last.phase || report.matched_index > self.last.matched_index || report.receives_snapshot
        {
            self.advanced_at = Instant::now();
        }
        if report.text != self.last.text {
            note(&one_line(&report.text));
        }
        self.last = report;
    }
}

pub async fn replace(ctx: &Context, request: MemberReplaceRequest) -> Result<(), CtlError> {
    let MemberReplaceRequest { old_id, new_id, .. } = request;
    if old_id == new_id {
        return Err(CtlError::Usage("the new member needs a new id; ids are never reused".to_owned()));
    }
    confirm(ctx.yes, &format!("Replace member {old_id} with node {new_id}? Id {old_id} can never be used again."))?;
    let mut progress = Progress { last: MemberReplaceProgress::default(), advanced_at: Instant::now() };
    // The operation can be resumed, so a change of leader or a broken connection is not a reason to give up.
    while let Err(err) = replace_once(ctx, request.clone(), &mut progress).await {
        if !err.retryable || progress.advanced_at.elapsed() >= ctx.dialer.timeout {
            note("the replacement is not finished; repeat the command to continue it");
            return Err(err.failure);
        }
        note(&format!("interrupted, continuing: {}", err.failure));
        sleep(limits::CTL_RETRY_DELAY).await;
    }
    // The contacted node may not have applied the change yet.
    let deadline = Instant::now() + ctx.dialer.timeout;
    loop {
        let response = fetch_members(ctx).await?;
        if Instant::now() >= deadline || response.members.iter().all(|member| member.id != old_id) {
            return ctx.output.print(&MemberList::from(response));
        }
        sleep(limits::CTL_RETRY_DELAY).await;
    }
}

/// Makes one attempt, until the server reports the end.
async fn replace_once(
    ctx: &Context,
    request: MemberReplaceRequest,
    progress: &mut Progress,
) -> Result<(), StreamError> {
    let session = match ctx.dialer.with_leader().await {
        Ok(session) => session,
        // The dialer has already tried for the whole timeout.
        Err(failure) => return Err(StreamError { failure, retryable: false }),
    };
    let rpc = session
        .open_stream(request, Some(ctx.dialer.timeout), async |mut client, req| client.member_replace(req).await);
    let mut stream = rpc.await?;
    while let Some(report) = stream.next().await? {
        progress.update(report);
        if progress.last.phase() == ReplacePhase::Done {
            return Ok(());
        }
        if progress.advanced_at.elapsed() >= ctx.dialer.timeout {
            let text = format!("no progress for {:?}; {}", ctx.dialer.timeout, one_line(&progress.last.text));
            return Err(StreamError { failure: CtlError::Failed(text), retryable: false });
        }
    }
    let failure = CtlError::Failed(format!("{}: the replacement ended without an outcome", session.node));
    Err(StreamError { failure, retryable: true })
}
