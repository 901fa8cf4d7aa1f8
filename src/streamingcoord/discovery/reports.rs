//! Forwards clients' reports of unavailable channels to the leader, which then reassigns them. Each channel term is
//! reported once, so the queue is bounded by the number of channels.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

use parking_lot::Mutex;
use roost_cluster::call::Call;
use roost_platform::process::backoff::Backoff;
use roost_platform::process::shutdown::Shutdown;
use roost_state_machine::limits;
use roost_state_machine::pb::streaming::ReportAssignmentErrorRequest;
use roost_state_machine::state::engine::limits::MAX_PCHANNEL_BATCH;
use tokio::sync::Notify;

use crate::balancer::Balancer;
use crate::service::to_status;

/// Exponential backoff before a report is resent to the leader.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(3);

/// Queue of reports, deduplicated by channel and term.
pub struct ErrorReportQueue {
    balancer: Arc<Balancer>,
    terms: Mutex<ReportedTerms>,
    wake: Notify,
}

/// Both maps are keyed by channel.
#[derive(Debug, Default)]
struct ReportedTerms {
    /// The latest term that was reported or is waiting to be reported.
    latest: BTreeMap<String, i64>,
    queued: BTreeMap<String, i64>,
}

impl ErrorReportQueue {
    pub fn new(balancer: Arc<Balancer>) -> Arc<Self> {
        Arc::new(ErrorReportQueue { balancer, terms: Mutex::default(), wake: Notify::new() })
    }

    /// Queues a listener's report. Reports on past terms and repeated reports are dropped.
    pub fn enqueue(&self, report: &ReportAssignmentErrorRequest, source: &str) {
        let Some(channel) = &report.pchannel else { return };
        // A read error can be ignored here, because the Raft host then stops the node.
        let location = self.balancer.latest_wal_located(&channel.name).ok().flatten();
        if location.is_none_or(|(_, term)| term != channel.term) {
            return;
        }
        let mut terms = self.terms.lock();
        if terms.latest.get(&channel.name).is_some_and(|latest| *latest >= channel.term) {
            return;
        }
        terms.latest.insert(channel.name.clone(), channel.term);
        terms.queued.insert(channel.name.clone(), channel.term);
        let error = report.err.as_ref();
        tracing::warn!(
            pchannel = channel.name,
            term = channel.term,
            source,
            code = error.map_or("", |error| error.code().as_str_name()),
            "client reported an unavailable channel",
        );
        self.wake.notify_one();
    }

    /// Sends queued reports to the leader until `shutdown` is requested.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
        tokio::select! {
            _ = shutdown.requested() => {}
            () = self.send_loop() => {}
        }
    }

    async fn send_loop(&self) {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            self.wake.notified().await;
            while let Some(lost) = self.next_batch() {
                let call = Call {
                    request: None,
                    principal: String::new(),
                    source: "assignment listeners".to_owned(),
                    deadline: Instant::now() + limits::CALL_TIMEOUT_DEFAULT,
                };
                match self.balancer.mark_as_unavailable(&call, lost.clone()).await {
                    Ok(()) => backoff.reset(),
                    Err(failure) => {
                        let error = to_status(failure);
                        let channels = lost.len();
                        tracing::warn!(
                            error = error.message(),
                            channels,
                            "could not send reports to the leader; retrying"
                        );
                        self.requeue(lost);
                        tokio::time::sleep(backoff.next_delay()).await;
                    }
                }
            }
        }
    }

    fn next_batch(&self) -> Option<Vec<(String, i64)>> {
        let mut terms = self.terms.lock();
        let names: Vec<String> = terms.queued.keys().take(MAX_PCHANNEL_BATCH).cloned().collect();
        let lost: Vec<_> = names.into_iter().filter_map(|name| terms.queued.remove_entry(&name)).collect();
        (!lost.is_empty()).then_some(lost)
    }

    /// Queues reports again, unless a newer one for the channel has arrived meanwhile.
    fn requeue(&self, lost: Vec<(String, i64)>) {
        let mut terms = self.terms.lock();
        for (channel, term) in lost {
            terms.queued.entry(channel).or_insert(term);
        }
    }
}
