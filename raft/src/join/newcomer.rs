//! A node with an empty disk, until it has an id. It runs no Raft, so it can neither vote nor acknowledge an entry.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;

use super::admission::NO_QUORUM;
use super::calls::{Caller, JoinService, Party};
use super::founding::Step;
use super::{Applicant, Disk, Founders, Profile, Seat, Standing};
use crate::failpoint;
use crate::network::proto::join_server::JoinServer;
use crate::network::{Dial, Secret};
use crate::types::NodeId;

/// The pause between two attempts grows from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);
const STARTING: &str = "it is starting as a member";

/// Founds or joins a cluster.
pub struct Newcomer {
    caller: Caller,
    /// `None` once the node has its seat. The lock orders promises and the taking of the seat.
    empty: Mutex<Option<(Applicant, Disk)>>,
}

/// A way into a cluster.
enum Offer {
    Founder(Founders),
    Admitted(Seat),
}

impl Newcomer {
    pub fn new(disk: Disk, profile: Profile, apply_version: u32, dial: Dial, secret: Secret) -> io::Result<Arc<Self>> {
        let (incarnation, promised) = disk.ticket()?;
        let applicant = Applicant { profile, disk: incarnation, apply_version, promised };
        Ok(Arc::new(Newcomer { caller: Caller { dial, secret }, empty: Mutex::new(Some((applicant, disk))) }))
    }

    /// Returns the service that must run on the peer listener during [`Newcomer::join`].
    pub fn service(self: &Arc<Self>) -> JoinServer<JoinService> {
        JoinService::server(self.clone(), self.caller.secret.clone())
    }

    /// Returns the node's id once it is stored and the disk is closed. `waits` gets the reason of each failed attempt.
    pub async fn join(&self, waits: impl Fn(&str)) -> io::Result<NodeId> {
        let mut pause = PAUSE_MIN;
        loop {
            match self.find_offer().await {
                Ok(offer) => {
                    if let Some(node) = self.accept(offer)? {
                        return Ok(node);
                    }
                }
                Err(why) => waits(&why),
            }
            tokio::time::sleep(pause).await;
            pause = (pause + PAUSE_MIN).min(PAUSE_MAX);
        }
    }

    fn applicant(&self) -> Result<Applicant, String> {
        Ok(self.empty.lock().as_ref().ok_or(STARTING)?.0.clone())
    }

    async fn find_offer(&self) -> Result<Offer, String> {
        let list = self.applicant()?.profile.list;
        let answers = join_all(list.iter().map(|address| self.caller.describe(address))).await;
        // The node may have given a promise meanwhile.
        let own = self.applicant()?;
        match own.next_step(&answers) {
            Step::Wait(why) => Err(why),
            Step::Follow(founders) => Ok(Offer::Founder(founders)),
            Step::Apply(leaders) => self.caller.apply(&own, &leaders).await.map(Offer::Admitted),
            Step::Propose(founders) => {
                try_join_all(founders.0.iter().map(|founder| self.ask_promise(founder, &founders))).await?;
                Ok(Offer::Founder(founders))
            }
        }
    }

    /// Uses the advertised address, so that no cluster begins with one that does not work.
    async fn ask_promise(&self, founder: &Applicant, founders: &Founders) -> Result<(), String> {
        let Profile { name, member, .. } = &founder.profile;
        // Each disk promises only once, so two addresses that lead to one node cannot both succeed.
        let promised = self.caller.promise(&member.peer, founders).await;
        promised.map_err(|why| format!("{name} does not agree at its advertised address {member}: {why}"))
    }

    /// Returns `None` if a later promise forbids it.
    fn accept(&self, offer: Offer) -> io::Result<Option<NodeId>> {
        let mut empty = self.empty.lock();
        let Some((own, disk)) = empty.as_ref() else { return Ok(None) };
        let (seat, how) = match offer {
            Offer::Founder(founders) => (own.seat_among(&founders), "is a founder of a new cluster"),
            Offer::Admitted(seat) => (Some(seat), "was admitted to the cluster"),
        };
        let Some(seat) = seat else { return Ok(None) };
        failpoint::point("join-before-seat");
        let stored = disk.store_seat(&seat, own.disk);
        // After an error the seat may be on the disk all the same.
        *empty = None;
        stored?;
        tracing::info!(node = seat.node, cluster = %seat.cluster, "this node {how}");
        Ok(Some(seat.node))
    }
}

#[tonic::async_trait]
impl Party for Newcomer {
    fn standing(&self) -> Result<Standing, String> {
        self.applicant().map(Standing::Empty)
    }

    fn promise(&self, founders: &Founders) -> Result<(), String> {
        let mut empty = self.empty.lock();
        let (own, disk) = empty.as_mut().ok_or(STARTING)?;
        *own = own.promise(founders).ok_or("another node answers there, or it has changed")?;
        disk.store_ticket((own.disk, own.promised)).map_err(|error| error.to_string())
    }

    async fn admit(self: Arc<Self>, _: Applicant) -> Result<Seat, String> {
        // The others still take the node that was here for their leader.
        Err(NO_QUORUM.to_owned())
    }
}
