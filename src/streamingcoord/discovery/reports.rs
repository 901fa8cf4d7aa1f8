//! Channels that clients report as unavailable, each with its term. Each term is reported to the leader once, and the
//! leader assigns the channel to another node. The number of channels bounds the queue of reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use roost_core::cluster::call::Call;
use roost_core::limits;
use roost_core::pb::streaming::{PChannelInfo, ReportAssignmentErrorRequest};
use roost_core::process::backoff::Backoff;
use roost_core::process::shutdown::Shutdown;
use roost_core::state::limits::MAX_PCHANNEL_ORDERS;
use tokio::sync::Notify;

use crate::balancer::Balancer;
use crate::service::refused;
use std::time::Duration;

/// Pause before a report is resent to the leader; doubles from the first to the second.
const ASSIGNMENT_REPORT_RETRY_MIN: Duration = Duration::from_millis(50);
const ASSIGNMENT_REPORT_RETRY_MAX: Duration = Duration::from_secs(3);

/// Queue of reports, deduplicated by channel and term.
pub struct Reports {
    balancer: Arc<Balancer>,
    book: Mutex<ReportedTerms>,
    wake: Notify,
}

/// Both maps are keyed by channel.
#[derive(Debug, Default)]
struct ReportedTerms {
    /// The latest term that was reported or is waiting to be reported.
    known: BTreeMap<String, i64>,
    waiting: BTreeMap<String, i64>,
}

impl Reports {
    pub fn new(balancer: Arc<Balancer>) -> Arc<Self> {
        Arc::new(Reports { balancer, book: Mutex::default(), wake: Notify::new() })
    }

    /// Queues a listener's report. Reports on past terms and repeated reports are dropped.
    pub fn take(&self, report: &ReportAssignmentErrorRequest, source: &str) {
        let Some(channel) = &report.pchannel else { return };
        // If the tables cannot be read, the host stops the node.
        let located = self.balancer.latest_wal_located(&channel.name).ok().flatten();
        if located.is_none_or(|(_, term)| term != channel.term) {
            return;
        }
        let mut book = self.book.lock();
        if book.known.get(&channel.name).is_some_and(|known| *known >= channel.term) {
            return;
        }
        book.known.insert(channel.name.clone(), channel.term);
        book.waiting.insert(channel.name.clone(), channel.term);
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
    pub async fn send(self: Arc<Self>, shutdown: Shutdown) {
        tokio::select! {
            _ = shutdown.requested() => {}
            () = self.send_all() => {}
        }
    }

    async fn send_all(&self) {
        let mut backoff = Backoff::new(ASSIGNMENT_REPORT_RETRY_MIN, ASSIGNMENT_REPORT_RETRY_MAX);
        loop {
            self.wake.notified().await;
            while let Some(lost) = self.next() {
                let call = Call {
                    request: None,
                    principal: String::new(),
                    source: "assignment listeners".to_owned(),
                    deadline: Instant::now() + limits::CALL_TIME_DEFAULT,
                };
                let info =
                    |(name, term): &(String, i64)| PChannelInfo { name: name.clone(), term: *term, access_mode: 0 };
                let channels: Vec<PChannelInfo> = lost.iter().map(info).collect();
                match self.balancer.mark_as_unavailable(&call, &channels).await {
                    Ok(()) => backoff.reset(),
                    Err(failure) => {
                        let (error, channels) = (refused(failure), lost.len());
                        tracing::warn!(
                            error = error.message(),
                            channels,
                            "could not send reports to the leader; retrying"
                        );
                        self.again(lost);
                        tokio::time::sleep(backoff.pause()).await;
                    }
                }
            }
        }
    }

    fn next(&self) -> Option<Vec<(String, i64)>> {
        let mut book = self.book.lock();
        let names: Vec<String> = book.waiting.keys().take(MAX_PCHANNEL_ORDERS).cloned().collect();
        let lost: Vec<_> = names.into_iter().filter_map(|name| book.waiting.remove_entry(&name)).collect();
        (!lost.is_empty()).then_some(lost)
    }

    /// Queues reports again, unless a newer one for the channel has arrived meanwhile.
    fn again(&self, lost: Vec<(String, i64)>) {
        let mut book = self.book.lock();
        for (channel, term) in lost {
            book.waiting.entry(channel).or_insert(term);
        }
    }
}
