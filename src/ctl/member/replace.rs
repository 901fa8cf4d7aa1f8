//! `roostctl member replace`: follows the leader's reports, and gives up when they show no progress.

use tokio::time::{Instant, sleep};

use super::{Members, ask};
use crate::Context;
use crate::confirm::confirm;
use crate::exit::{Failure, one_line};
use crate::limits;
use crate::output::note;
use crate::session::Interrupted;
use roost_core::pb::admin::{MemberReplaceProgress, MemberReplaceRequest, ReplacePhase};

/// The last report, and the time of the last one that showed progress.
struct Progress {
    last: MemberReplaceProgress,
    at: Instant,
}

impl Progress {
    fn follow(&mut self, report: MemberReplaceProgress) {
        if report.phase != self.last.phase || report.matched_index > self.last.matched_index || report.receives_snapshot
        {
            self.at = Instant::now();
        }
        if report.text != self.last.text {
            note(&one_line(&report.text));
        }
        self.last = report;
    }
}

pub async fn replace(context: &Context, request: MemberReplaceRequest) -> Result<(), Failure> {
    let MemberReplaceRequest { old_id, new_id, .. } = request;
    if old_id == new_id {
        return Err(Failure::Usage("the new member needs a new id; ids are never reused".to_owned()));
    }
    confirm(context.yes, &format!("Replace member {old_id} with node {new_id}? Id {old_id} can never be used again."))?;
    let mut progress = Progress { last: MemberReplaceProgress::default(), at: Instant::now() };
    // The operation can be resumed, so a change of leader or a broken connection is not a reason to give up.
    while let Err(interrupted) = replace_once(context, request.clone(), &mut progress).await {
        if !interrupted.passing || progress.at.elapsed() >= context.dialer.timeout {
            note("the replacement is not finished; repeat the command to continue it");
            return Err(interrupted.failure);
        }
        note(&format!("interrupted, continuing: {}", interrupted.failure));
        sleep(limits::CTL_RETRY_PAUSE).await;
    }
    // The contacted node may not have applied the change yet.
    let deadline = Instant::now() + context.dialer.timeout;
    loop {
        let seen = ask(context).await?;
        if Instant::now() >= deadline || seen.members.iter().all(|member| member.id != old_id) {
            return context.output.print(&Members::from(seen));
        }
        sleep(limits::CTL_RETRY_PAUSE).await;
    }
}

/// Makes one attempt, until the server reports the end.
async fn replace_once(
    context: &Context,
    request: MemberReplaceRequest,
    progress: &mut Progress,
) -> Result<(), Interrupted> {
    let session = match context.dialer.with_leader().await {
        Ok(session) => session,
        // The dialer has already tried for the whole timeout.
        Err(failure) => return Err(Interrupted { failure, passing: false }),
    };
    let rpc =
        session.open(request, Some(context.dialer.timeout), async |mut client, it| client.member_replace(it).await);
    let mut feed = rpc.await?;
    while let Some(report) = feed.next().await? {
        progress.follow(report);
        if progress.last.phase() == ReplacePhase::Done {
            return Ok(());
        }
        if progress.at.elapsed() >= context.dialer.timeout {
            let text = format!("no progress for {:?}; {}", context.dialer.timeout, one_line(&progress.last.text));
            return Err(Interrupted { failure: Failure::Failed(text), passing: false });
        }
    }
    let failure = Failure::Failed(format!("{}: the replacement ended without an outcome", session.node));
    Err(Interrupted { failure, passing: true })
}
