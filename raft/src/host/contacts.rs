//! Tells the log which peers this node reaches: one line when a peer or the quorum goes, and one when it returns.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use tonic::Status;

use super::start::HostCore;
use crate::machine::Machine;
use crate::types::{Member, NodeId};

const PERIOD: Duration = Duration::from_secs(1);
/// Until a peer has answered once, because the cluster is not healthy before.
const FIRST_PERIOD: Duration = Duration::from_millis(100);
/// A restart is over in this time, and is no news.
const RESTART: Duration = Duration::from_secs(5);
/// The nodes of a cluster do not start at once.
const FIRST_CONTACT: Duration = Duration::from_secs(60);
/// A cause may change with each attempt.
const NEW_CAUSE_PAUSE: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq, Eq)]
enum News {
    Awaited,
    Reached,
    Unreachable,
    Back,
}

#[derive(Default)]
struct Contact {
    has_answered: bool,
    silent_since: Option<Instant>,
    /// The time and the cause of the last warning, while the peer is away.
    warned: Option<(Instant, String)>,
}

impl Contact {
    fn answered(&mut self) -> Option<News> {
        let before = std::mem::replace(self, Contact { has_answered: true, ..Contact::default() });
        match before {
            Contact { warned: Some(_), .. } => Some(News::Back),
            Contact { has_answered: false, .. } => Some(News::Reached),
            _ => None,
        }
    }

    fn missed(&mut self, why: &str, now: Instant) -> Option<News> {
        let Some(since) = self.silent_since else {
            self.silent_since = Some(now);
            return (!self.has_answered).then_some(News::Awaited);
        };
        let is_due = match &self.warned {
            Some((at, cause)) => cause != why && now - *at >= NEW_CAUSE_PAUSE,
            None => now - since >= if self.has_answered { RESTART } else { FIRST_CONTACT },
        };
        is_due.then(|| {
            self.warned = Some((now, why.to_owned()));
            News::Unreachable
        })
    }

    fn log(&mut self, peer: NodeId, member: &Member, failure: Option<String>) {
        let news = match &failure {
            Some(why) => self.missed(why, Instant::now()),
            None => self.answered(),
        };
        let (address, why) = (member.peer.as_str(), failure.as_deref());
        match news {
            Some(News::Awaited) => tracing::info!(peer, address, why, "waiting for a peer"),
            Some(News::Reached) => tracing::info!(peer, address, "peer reached"),
            Some(News::Unreachable) => tracing::warn!(peer, address, why, "peer unreachable"),
            Some(News::Back) => tracing::info!(peer, address, "peer is back"),
            None => {}
        }
    }
}

impl<M: Machine> HostCore<M> {
    /// Asks the other members at intervals and logs what has changed, until this node is removed. Raft's own calls
    /// would not do, because followers make none.
    pub(super) async fn watch_contacts(self: Arc<Self>) {
        let mut contacts = BTreeMap::<NodeId, Contact>::new();
        let mut had_quorum = true;
        while self.removal().borrow().is_none() {
            let mut peers = self.members();
            peers.retain(|(id, _)| *id != self.node_id());
            contacts.retain(|known, _| peers.iter().any(|(id, _)| id == known));
            let clients: Vec<_> = peers.iter().map(|(id, member)| self.transport.client(*id, member)).collect();
            let answers = join_all(clients.iter().map(|client| client.probe())).await;
            for ((id, member), answer) in peers.iter().zip(answers) {
                contacts.entry(*id).or_default().log(*id, member, answer.as_ref().err().map(innermost_cause));
            }
            had_quorum = self.log_quorum(&contacts, had_quorum);
            let reached = contacts.iter().filter(|(_, contact)| contact.has_answered && contact.warned.is_none());
            *self.reached.lock() = reached.map(|(id, _)| *id).collect();
            let until = Instant::now() + PERIOD;
            tokio::time::sleep(FIRST_PERIOD).await;
            while Instant::now() < until && !self.awaits_first_contact(&contacts) {
                tokio::time::sleep(FIRST_PERIOD).await;
            }
        }
    }

    fn awaits_first_contact(&self, contacts: &BTreeMap<NodeId, Contact>) -> bool {
        let is_awaited =
            |id: &NodeId| contacts.get(id).is_none_or(|known| !known.has_answered && known.warned.is_none());
        self.members().iter().any(|(id, _)| *id != self.node_id() && is_awaited(id))
    }

    /// Returns the members that have not answered this node since its start, or not for some seconds.
    pub fn unreached(&self) -> Vec<NodeId> {
        let (members, reached) = (self.members(), self.reached.lock());
        members.iter().map(|(id, _)| *id).filter(|id| *id != self.node_id() && !reached.contains(id)).collect()
    }

    /// Returns whether this node reaches a majority.
    fn log_quorum(&self, contacts: &BTreeMap<NodeId, Contact>, had_quorum: bool) -> bool {
        let ids = self.voters();
        let is_reached = |id: &&NodeId| contacts.get(id).is_none_or(|contact| contact.warned.is_none());
        let (reached, voters) = (ids.iter().filter(is_reached).count(), ids.len());
        let has_quorum = voters == 0 || reached > voters / 2;
        match (had_quorum, has_quorum) {
            (true, false) => tracing::error!(reached, voters, "quorum lost: this node reaches no majority"),
            (false, true) => tracing::info!(reached, voters, "quorum regained"),
            _ => {}
        }
        has_quorum
    }
}

/// Returns why a call has failed. The outer causes of a broken connection only say "transport error".
pub fn innermost_cause(status: &Status) -> String {
    let causes = std::iter::successors(status.source(), |&cause| cause.source());
    causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outage(contact: &mut Contact, seconds: u32, why: fn(u32) -> String) -> Vec<(u32, News)> {
        let start = Instant::now();
        (0..seconds).filter_map(|at| Some((at, contact.missed(&why(at), start + PERIOD * at)?))).collect()
    }

    #[test]
    fn an_outage_is_one_warning_and_a_restart_is_none() {
        let (mut contact, refused) = (Contact::default(), |_| "refused".to_owned());
        assert_eq!(outage(&mut contact, 50, refused), [(0, News::Awaited)]);
        assert_eq!(contact.answered(), Some(News::Reached));
        assert_eq!(outage(&mut contact, 4, refused), []);
        assert_eq!(contact.answered(), None);
        assert_eq!(outage(&mut contact, 3600, refused), [(5, News::Unreachable)]);
        assert_eq!(contact.answered(), Some(News::Back));
        assert_eq!(outage(&mut contact, 60, |at| at.to_string()), [(5, News::Unreachable), (35, News::Unreachable)]);
        assert_eq!(outage(&mut Contact::default(), 99, refused), [(0, News::Awaited), (60, News::Unreachable)]);
    }
}
