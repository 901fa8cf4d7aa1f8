//! What the present troubles make impossible, how slow they make the rest, and what they excuse.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::history::{Id, Time, Work};
use crate::plan::Kind::{self, *};
use crate::plan::{
    DATA_NODES, PROXIES, Port, QUERY_NODES, STREAMING_NODES, Scope, Setup, Trouble, USERS_HOST, WORKERS_HOST,
};

/// With a longer delay of its syncs or packets, a node may miss the shipped election timeouts.
const TIMELY_DELAY: Duration = Duration::from_millis(50);
/// With more timeouts of a million proposals, all attempts of a user may fail.
const BEARABLE_TIMEOUTS_PPM: f64 = 100_000.0;
const NODE_FAILURES: [Kind; 12] = [
    Kill,
    Stop,
    PowerLoss,
    PowerLossAtWrite,
    Freeze,
    Suspend,
    FailReads,
    FailSync,
    FailWrites,
    HangDisk,
    FillDisk,
    OtherSetting,
];
/// Another worker can take over from one with these.
const WORKER_LOSSES: [Kind; 8] =
    [CrashWorker, StopWorker, PauseWorker, IsolateWorker, RejectChannels, TakeMemory, FillWorkerDisk, Withdrawn];
/// With these, a worker keeps its session and what it has, but does not do its part.
const WORKER_STALLS: [Kind; 6] = [UnreachableWorker, ClosedPort, MuteWal, KeepChannels, LoseChannels, StuckLoads];

pub struct Conditions {
    pub nodes: Vec<u8>,
    /// Whether any goal was reached yet.
    pub is_founded: bool,
    /// The last release's leader stays in office when it is cut off from the workers.
    is_older: bool,
    /// With the time at which each began.
    active: BTreeMap<Id, (Time, Trouble)>,
    /// With the time at which each ended.
    ended: Vec<(Time, Trouble)>,
}

impl Conditions {
    pub fn new(setup: &Setup) -> Self {
        Conditions {
            nodes: (1..=setup.nodes).collect(),
            is_founded: false,
            is_older: setup.is_older,
            active: BTreeMap::new(),
            ended: Vec::new(),
        }
    }

    pub fn begin(&mut self, now: Time, id: Id, trouble: Trouble) {
        self.active.insert(id, (now, trouble));
    }

    pub fn end(&mut self, now: Time, id: Id) -> Option<&Trouble> {
        self.ended.push((now, self.active.remove(&id)?.1));
        self.ended.last().map(|(_, trouble)| trouble)
    }

    pub fn active(&self) -> impl Iterator<Item = &Trouble> {
        self.active.values().map(|(_, trouble)| trouble)
    }

    /// Returns the troubles that there have been since `time`.
    pub fn since(&self, time: Time) -> impl Iterator<Item = &Trouble> {
        self.active().chain(self.ended.iter().filter(move |(ended, _)| *ended >= time).map(|(_, trouble)| trouble))
    }

    /// Returns the trouble that has been the only one since `time`.
    pub fn alone_since(&self, time: Time) -> Option<&Trouble> {
        let (began, trouble) = self.active.values().next()?;
        (*began <= time && self.since(time).count() == 1).then_some(trouble)
    }

    /// Whether a proxy may have served since `time` although its session had ended. Nothing can reach such a one.
    pub fn may_have_stale_proxy(&self, time: Time) -> bool {
        let cuts_off = |trouble: &Trouble| [PauseWorker, IsolateWorker].contains(&trouble.kind) && trouble.hits_proxy();
        self.since(time).any(|trouble| cuts_off(trouble) || touches(trouble, WORKERS_HOST))
    }

    /// Returns the longest time that the troubles add to one step of this work.
    pub fn delay(&self, work: Work) -> Duration {
        let slows = |trouble: &&Trouble| match trouble.kind {
            SlowSync | Delay | StallRaft => true,
            SlowWorker => work != Work::Metadata,
            SlowStore => needs_store(work),
            _ => false,
        };
        self.active().filter(slows).map(Trouble::delay).sum()
    }

    pub fn allow(&self, work: Work) -> bool {
        let has = |kinds: &[Kind]| self.active().any(|trouble| kinds.contains(&trouble.kind));
        if work == Work::Join || !self.is_founded {
            // A new cluster waits for all its nodes, and a returning node must reach the leader.
            return self.active().all(|trouble| trouble.kind.may_cost_disk() || trouble.kind == Handover);
        }
        // A leader stays in office although its proposals fail.
        let times_out =
            |trouble: &Trouble| trouble.kind == TimeOutProposals && trouble.strength > BEARABLE_TIMEOUTS_PPM;
        if self.quorums().next().is_none()
            || self.active().any(times_out)
            || (needs_store(work) && has(&[FailStore, HangStore]))
        {
            return false;
        }
        let needed: &[&[u8]] = match work {
            Work::Metadata => return !has(&[Handover]),
            Work::Calm | Work::Join => return self.active.is_empty(),
            Work::Catalog | Work::Rights | Work::Write => &[&STREAMING_NODES, &PROXIES],
            Work::Query | Work::Serving => &[&STREAMING_NODES, &PROXIES, &QUERY_NODES],
            Work::Task | Work::Copy => &[&STREAMING_NODES, &PROXIES, &QUERY_NODES, &DATA_NODES],
        };
        // Milvus' own quotas stop the writes while a query node is full.
        let is_denied = [Work::Write, Work::Task].contains(&work) && has(&[WritesDenied, TakeMemory]);
        !is_denied && !has(&[Handover]) && self.can_lead_workers() && needed.iter().all(|role| self.has_working(role))
    }

    /// Whether the leadership can come to a node that reaches the workers.
    fn can_lead_workers(&self) -> bool {
        // No node can tell from its own side that connections break, or that only the calls to it are lost.
        let is_hidden =
            |trouble: &Trouble| trouble.kind != Cut || trouble.port == Some(Port::Internal) || self.is_older;
        let mut broken = self.active().filter(|trouble| breaks(trouble) && touches(trouble, WORKERS_HOST));
        let reaches = |node: &u8| self.is_open(WORKERS_HOST, *node);
        let numbers = &self.nodes;
        let are_linked = numbers.iter().all(|one| numbers.iter().all(|other| self.is_linked(*one, *other)));
        !broken.any(is_hidden)
            && self.quorums().any(|group| {
                group.iter().any(|node| reaches(node) && self.is_open(USERS_HOST, *node))
                    && (are_linked || group.iter().all(reaches))
            })
    }

    fn has_working(&self, role: &[u8]) -> bool {
        let suffers = |kinds: &[Kind], workers: &[u8]| {
            self.active().any(|trouble| kinds.contains(&trouble.kind) && trouble.hits_any(workers))
        };
        !suffers(&WORKER_STALLS, role) && role.iter().any(|worker| !suffers(&WORKER_LOSSES, &[*worker]))
    }

    /// Returns the majorities of sound nodes that reach each other, and of which users reach one.
    fn quorums(&self) -> impl Iterator<Item = Vec<u8>> {
        let group = |mask: u32| Vec::from_iter(self.nodes.iter().copied().filter(|node| mask >> (node - 1) & 1 == 1));
        (0..1 << self.nodes.len()).map(group).filter(|group| {
            let is_linked = |one: u8| group.iter().all(|other| self.is_linked(one, *other));
            group.len() * 2 > self.nodes.len()
                && group.iter().any(|node| self.is_open(USERS_HOST, *node))
                && group.iter().all(|one| self.is_sound(*one) && is_linked(*one))
        })
    }

    fn is_linked(&self, one: u8, other: u8) -> bool {
        [Port::Peer, Port::Internal].iter().all(|port| !self.is_cut(one, other, *port))
    }

    fn is_open(&self, caller: u8, node: u8) -> bool {
        [Port::Client, Port::Internal].iter().all(|port| !self.is_cut(caller, node, *port))
    }

    fn is_cut(&self, one: u8, other: u8, port: Port) -> bool {
        let mut cuts = self.active().filter(|trouble| breaks(trouble) && trouble.port.is_none_or(|it| it == port));
        cuts.any(|cut| cut.links().iter().any(|link| [(one, other), (other, one)].contains(link)))
    }

    fn is_sound(&self, node: u8) -> bool {
        !self.active().filter(|trouble| trouble.hits.contains(&node)).any(|trouble| {
            let is_late = trouble.kind == SlowSync && trouble.delay() > TIMELY_DELAY;
            is_late || NODE_FAILURES.contains(&trouble.kind) || trouble.kind.may_cost_disk()
        })
    }
}

fn needs_store(work: Work) -> bool {
    [Work::Rights, Work::Copy].contains(&work)
}

/// Whether its beginning or its end may hold this work up for a while.
pub fn disturbs(trouble: &Trouble, work: Work) -> bool {
    match (trouble.kind, trouble.kind.scope()) {
        _ if [Work::Join, Work::Calm].contains(&work) => true,
        (SlowStore | FailStore | HangStore, _) => needs_store(work) || work == Work::Task,
        (_, Scope::Workers(_)) => work != Work::Metadata,
        _ => true,
    }
}

/// Whether a job may fail of it. None may fail because Roost's nodes have crashed, or were cut off from each other.
pub fn fails_jobs(trouble: &Trouble) -> bool {
    match trouble.kind.scope() {
        Scope::Workers(_) | Scope::Cluster => true,
        Scope::Links => touches(trouble, WORKERS_HOST),
        Scope::Nodes | Scope::Victim => [SlowStore, FailStore, HangStore, ClockAhead].contains(&trouble.kind),
    }
}

fn breaks(trouble: &Trouble) -> bool {
    [Cut, Reset].contains(&trouble.kind) || (trouble.kind == Delay && trouble.delay() > TIMELY_DELAY)
}

/// Whether it hits a link of this host.
pub fn touches(trouble: &Trouble, host: u8) -> bool {
    trouble.links().iter().any(|(from, to)| [*from, *to].contains(&host))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allow(troubles: &[Trouble], work: Work) -> bool {
        let mut conditions = Conditions { is_founded: true, ..Conditions::new(&Setup::default()) };
        for (id, trouble) in (0..).zip(troubles) {
            conditions.begin(Time::ZERO, id, trouble.clone());
        }
        conditions.allow(work)
    }

    #[test]
    fn work_is_expected_while_what_it_needs_is_left() {
        let cut = Trouble { to: vec![2], is_one_way: true, ..Trouble::of(Cut, &[1]) };
        assert!(allow(&[cut.clone(), Trouble::of(Kill, &[1])], Work::Task));
        assert!(!allow(&[cut, Trouble::of(Kill, &[3])], Work::Metadata));
        assert!(allow(&[Trouble::of(CrashWorker, &[1, 3, 5, 7])], Work::Task));
        let no_query_nodes = [Trouble::of(CrashWorker, &[3]), Trouble::of(PauseWorker, &[4])];
        assert!(allow(&no_query_nodes, Work::Write) && !allow(&no_query_nodes, Work::Query));
        let cut_off = |nodes: &[u8]| Trouble { to: vec![WORKERS_HOST], ..Trouble::of(Cut, nodes) };
        assert!(allow(&[cut_off(&[1, 2])], Work::Query));
        assert!(!allow(&[cut_off(&[1, 2]), Trouble::of(Kill, &[3])], Work::Query));
        let hung_store = [Trouble::of(HangStore, &[1, 2, 3])];
        assert!(allow(&hung_store, Work::Query) && !allow(&hung_store, Work::Copy));
    }
}
