//! The connections to the proxies, as far as other modules use them. Only the leader has any.

use std::sync::Arc;
use std::time::Instant;

use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use super::connection::{Awaited, ProxyConnection};
use super::invalidation::{Invalidation, StaleMeta};
use crate::error::Rejection;
use crate::limits;
use crate::pb::common::MsgType;
use crate::pb::proxy::InvalidateCollMetaCacheRequest;
use crate::trace::{self, Phase};

/// Maximum number of changes that wait for the task to hand over their invalidations.
const PROXY_QUESTIONS_MAX: usize = 8192;

/// A proxy's status for operators.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProxyLine {
    pub id: i64,
    pub address: String,
    pub version: String,
    /// Number of pending invalidations.
    pub stale: usize,
    /// Whether the proxy has accepted rates from the current leader.
    pub rates_set: bool,
    /// The error of the last attempt, or `None` if it succeeded.
    pub error: Option<String>,
}

/// A request for the invalidations up to now, for a caller that waits until the proxies have processed them.
pub(super) type Question = oneshot::Sender<Vec<Awaited>>;

/// The connections of the current term; empty on nodes that do not lead.
#[derive(Default)]
pub struct ProxyStatuses {
    links: Mutex<Vec<Arc<ProxyConnection>>>,
    /// The channel to the task that follows the changes, while this node leads.
    questions: Mutex<Option<mpsc::Sender<Question>>>,
}

impl ProxyStatuses {
    pub fn lines(&self) -> Vec<ProxyLine> {
        self.links.lock().iter().map(|link| link.line()).collect()
    }

    /// Sends an invalidation to every proxy without waiting. Has no effect on other nodes than the leader, or before a
    /// new leader has connected: the caches are then invalidated completely when it connects.
    pub fn invalidate(&self, request: InvalidateCollMetaCacheRequest) -> Result<(), Rejection> {
        let why = request.base.as_ref().map_or(MsgType::Undefined, |base| base.msg_type());
        let InvalidateCollMetaCacheRequest { db_name, collection_name, collection_id, partition_name, .. } = request;
        if [&db_name, &collection_name, &partition_name].into_iter().any(|name| name.len() > limits::MAX_NAME_BYTES) {
            let detail = format!("a name of more than {} bytes", limits::MAX_NAME_BYTES);
            return Err(Rejection::ParameterTooLarge { detail });
        }
        let (database, collection, partition) = (db_name, collection_name, partition_name);
        let thing = Invalidation::Meta(StaleMeta { why, database, collection, collection_id, partition });
        self.links.lock().iter().for_each(|link| link.invalidate(std::slice::from_ref(&thing)));
        Ok(())
    }

    /// Blocks until each proxy has processed the invalidations of all changes that were applied before this call.
    /// Returns the id of one that has not at the deadline.
    pub async fn wait_processed(&self, deadline: Instant) -> Option<i64> {
        let _phase = trace::enter(Phase::ProxyCaches);
        let any = self.links.lock().first()?.session.id;
        let questions = self.questions.lock().clone()?;
        let (question, answer) = oneshot::channel();
        let asking = async {
            questions.send(question).await.ok()?;
            answer.await.ok()
        };
        let Ok(Some(awaited)) = tokio::time::timeout_at(deadline.into(), asking).await else { return Some(any) };
        let late = join_all(awaited.into_iter().map(|awaited| awaited.wait_processed(deadline))).await;
        late.into_iter().flatten().next()
    }

    /// Called by the task at the start of a term to receive requests.
    pub(super) fn open(&self) -> mpsc::Receiver<Question> {
        let (sender, questions) = mpsc::channel(PROXY_QUESTIONS_MAX);
        *self.questions.lock() = Some(sender);
        questions
    }

    pub(super) fn close(&self) {
        *self.questions.lock() = None;
        self.links.lock().clear();
    }

    pub(super) fn show(&self, links: Vec<Arc<ProxyConnection>>) {
        *self.links.lock() = links;
    }
}
