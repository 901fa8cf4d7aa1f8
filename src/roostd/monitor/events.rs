//! Serves the event journal by long polling. Each subscriber requests the events after its own revision, so the node
//! keeps no subscriber state and a slow subscriber delays no others.

use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::monitor::{Event, ReadEventsRequest, ReadEventsResponse};
use roost_state_machine::state::cluster::journal::{self, KINDS};

use super::Monitor;

/// Maximum number of events in one response.
const PAGE_SIZE: usize = 1000;
/// How long a call waits for an event. A stopping node waits for its calls, so this is short.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Changes within this window share one journal read.
const DEBOUNCE: Duration = Duration::from_millis(20);

impl Monitor {
    pub(super) async fn events(&self, ctx: &CallContext<ReadEventsRequest>) -> Result<ReadEventsResponse, CallError> {
        let mut request = ctx.message.clone();
        request.kinds.sort_unstable();
        request.kinds.dedup();
        if request.kinds.iter().any(|kind| !KINDS.contains(&kind.as_str())) {
            return Err(Rejection::invalid(format!("the kinds of events are {}", KINDS.join(", "))).into());
        }
        let busy = |_| Rejection::RateLimited { detail: "too many calls wait for events on this node".into() };
        let _permit = request.wait.then(|| self.event_waiters.try_acquire()).transpose().map_err(busy)?;
        let deadline =
            Instant::now() + POLL_TIMEOUT.min(ctx.call.deadline.saturating_duration_since(Instant::now()) / 2);
        let stale = !self.catch_up(&ctx.call, request.allow_stale).await?;
        loop {
            let mut changes = self.raft.changes();
            let raft = self.raft.clone();
            let query = request.clone();
            let task = tokio::task::spawn_blocking(move || read(raft.view()?.as_ref(), &query));
            let page = task.await.map_err(|error| Rejection::Internal { detail: error.to_string() })??;
            let has_updates = !page.events.is_empty() || page.missed > 0 || page.more;
            if has_updates || !request.wait || Instant::now() >= deadline {
                return Ok(ReadEventsResponse { stale, ..page });
            }
            request.after = Some(page.revision);
            // After a timeout, the loop reads the journal once more.
            let _ = tokio::time::timeout_at(deadline.into(), changes.next()).await;
            tokio::time::sleep(DEBOUNCE).await;
        }
    }

    /// Returns whether this node has all acknowledged events. Without `allow_stale`, fails rather than return false.
    async fn catch_up(&self, call: &Call, allow_stale: bool) -> Result<bool, CallError> {
        if !allow_stale {
            return self.metastore.read_barrier(call).await.map(|()| true);
        }
        let wait = POLL_TIMEOUT.min(call.deadline.saturating_duration_since(Instant::now()) / 4);
        Ok(!self.readiness.is_quorum_lost() && self.raft.read_barrier(Instant::now() + wait).await.is_ok())
    }
}

fn read(tables: &dyn Read, request: &ReadEventsRequest) -> Result<ReadEventsResponse, CallError> {
    let head = journal::head(tables)?;
    let limit = if request.limit == 0 { PAGE_SIZE } else { PAGE_SIZE.min(request.limit as usize) };
    let matches = |event: &Event| {
        (request.kinds.is_empty() || request.kinds.contains(&event.kind))
            && request.collection_id.is_none_or(|id| id == event.collection_id)
    };
    let Some(after) = request.after else {
        let mut events = Vec::new();
        let mut end = head.last;
        while end > head.deleted && events.len() < limit {
            let start = end.saturating_sub(PAGE_SIZE as u64).max(head.deleted);
            events.extend(journal::page(tables, start, (end - start) as usize)?.into_iter().rev().filter(matches));
            end = start;
        }
        let events = events.into_iter().take(limit).rev().collect();
        return Ok(ReadEventsResponse { events, revision: head.last, missed: 0, more: false, stale: false });
    };
    if after > head.last {
        return Err(Rejection::invalid(format!("revision {after} is after the last event, {}", head.last)).into());
    }
    let mut events = Vec::new();
    let mut revision = after.max(head.deleted);
    for event in journal::page(tables, revision, PAGE_SIZE)? {
        if events.len() == limit {
            break;
        }
        revision = event.id;
        events.extend(Some(event).filter(matches));
    }
    let missed = head.deleted.saturating_sub(after);
    let more = revision < head.last;
    Ok(ReadEventsResponse { events, revision, missed, more, stale: false })
}

#[cfg(test)]
mod tests {
    use roost_raft::kv::Txn;
    use roost_state_machine::state::Command;
    use roost_state_machine::state::testing::{World, create_collection, create_partition};

    use super::*;

    fn query(world: &World, after: Option<u64>, kinds: &[&str], limit: u32) -> (Vec<u64>, u64, u64, bool) {
        let kinds = kinds.iter().map(ToString::to_string).collect();
        let page = read(&world.tables, &ReadEventsRequest { after, kinds, limit, ..Default::default() }).unwrap();
        (page.events.iter().map(|event| event.id).collect(), page.revision, page.missed, page.more)
    }

    #[test]
    fn subscribers_choose_kinds_resume_and_learn_what_they_missed() {
        let mut world = World::default();
        for name in ["a", "b", "c"] {
            world.run(Command::CreateCollection(create_collection("", name)));
            world.run(create_partition(name, "p"));
        }
        assert_eq!(query(&world, Some(0), &["partition"], 2), (vec![2, 4], 4, 0, true));
        assert_eq!(query(&world, Some(4), &["collection"], 2), (vec![5], 6, 0, false));
        assert_eq!(query(&world, None, &["collection"], 2), (vec![3, 5], 6, 0, false));
        assert_eq!(query(&world, Some(6), &[], 0), (vec![], 6, 0, false));
        let events_of = |collection_id, limit| {
            read(&world.tables, &ReadEventsRequest { collection_id, limit, ..Default::default() }).unwrap().events
        };
        let first = events_of(None, 0).remove(0);
        assert_eq!((first.database.as_str(), first.subject.as_str()), ("default", "a"));
        assert_eq!(events_of(Some(first.collection_id), 1)[0].id, 2);
        assert!(read(&world.tables, &ReadEventsRequest { after: Some(u64::MAX), ..Default::default() }).is_err());

        let mut restore = Txn::new(&world.tables);
        journal::skip_ids(&mut restore, 100).unwrap();
        let rows = restore.into_rows();
        world.tables.commit(rows);
        world.run(create_partition("a", "q"));
        assert_eq!(query(&world, Some(6), &[], 0), (vec![107], 107, 100, false));
    }
}
