//! What can go wrong, to whom, and how badly.

use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::{DATA_NODES, PROXIES, QUERY_NODES, STREAMING_NODES, WORKERS};

const YEAR_S: f64 = 365.0 * 86_400.0;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trouble {
    pub kind: Kind,
    /// The second at which it begins.
    pub at: f64,
    /// In seconds.
    pub lasts: f64,
    /// Nodes, workers or hosts, by the kind's scope.
    pub hits: Vec<u8>,
    /// In the unit that the kind names.
    #[serde(default)]
    pub strength: f64,
    /// The hosts at the other end of the links.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub to: Vec<u8>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_one_way: bool,
    /// Only the connections to this port of Roost's nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<Port>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Port {
    Client,
    Internal,
    Peer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Kill,
    /// SIGTERM.
    Stop,
    PowerLoss,
    /// The power fails at this write of each process, so also while it recovers.
    PowerLossAtWrite,
    /// SIGSTOP.
    Freeze,
    /// The machine is paused, and none of its clocks shows that.
    Suspend,
    /// Raft's thread sleeps for this many seconds after it has woken another.
    StallRaft,
    /// By this many seconds.
    SlowSync,
    FailSync,
    FailWrites,
    /// This many of a million reads of the tables fail, as they do when no file can be opened.
    FailReads,
    /// This many of a million proposals time out before they reach the log, and as many afterwards.
    TimeOutProposals,
    HangDisk,
    /// This many MiB stay free.
    FillDisk,
    /// The node starts again, and for a moment cannot read how far its log is synced.
    UnreadableMark,
    /// By this many seconds.
    ClockAhead,
    ClockBehind,
    /// By this many parts per million.
    ClockDrift,
    /// The node starts again with a setting that the others lack.
    OtherSetting,
    /// Calls are opened, but their messages do not come.
    StallCalls,
    /// Each access takes this many seconds.
    SlowStore,
    /// This percentage of accesses fails.
    FailStore,
    HangStore,
    Wipe,
    /// One file is emptied, shortened, removed or gets a wrong bit.
    DamageFile,
    /// Reads fail or return a wrong bit.
    BadSectors,
    /// The disk returns to what it held when the trouble began.
    RollBack,
    /// By mistake. The node goes on running, and is later added again.
    RemoveMember,
    Cut,
    /// By up to this many seconds.
    Delay,
    /// The connections break after each this many seconds.
    Reset,
    CrashWorker,
    StopWorker,
    PauseWorker,
    /// It loses its session, but serves proxies and clients.
    IsolateWorker,
    /// It keeps its session, but does not answer Roost.
    UnreachableWorker,
    ClosedPort,
    /// By this many seconds for each call.
    SlowWorker,
    /// Appends get no answer.
    MuteWal,
    RejectChannels,
    KeepChannels,
    /// Its WALs close after each this many seconds, as after an error of the message queue.
    LoseChannels,
    StuckLoads,
    /// Something else holds all but this percentage of it.
    TakeMemory,
    FillWorkerDisk,
    /// An operator has drained or frozen it. No seed draws this and the next two.
    Withdrawn,
    WritesDenied,
    /// An operator hands the state over to a new cluster.
    Handover,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Nodes,
    /// One node, which may lose its disk or its membership. A run has one such node.
    Victim,
    Links,
    /// Some of these workers.
    Workers(&'static [u8]),
    Cluster,
}

impl Kind {
    pub fn scope(self) -> Scope {
        use Kind::*;
        const LOADERS: [u8; 4] = [STREAMING_NODES[0], STREAMING_NODES[1], QUERY_NODES[0], QUERY_NODES[1]];
        match self {
            Kill | Stop | PowerLoss | PowerLossAtWrite | Freeze | Suspend | StallRaft | SlowSync | FailSync
            | FailWrites | FailReads | TimeOutProposals | HangDisk | FillDisk | UnreadableMark | ClockAhead
            | ClockBehind | ClockDrift | OtherSetting | StallCalls | SlowStore | FailStore | HangStore => Scope::Nodes,
            Wipe | DamageFile | BadSectors | RollBack | RemoveMember => Scope::Victim,
            Cut | Delay | Reset => Scope::Links,
            CrashWorker | StopWorker | PauseWorker | IsolateWorker | UnreachableWorker | ClosedPort | SlowWorker
            | Withdrawn => Scope::Workers(&WORKERS),
            MuteWal | RejectChannels | KeepChannels | LoseChannels => Scope::Workers(&STREAMING_NODES),
            StuckLoads => Scope::Workers(&LOADERS),
            TakeMemory => Scope::Workers(&QUERY_NODES),
            FillWorkerDisk => Scope::Workers(&DATA_NODES),
            WritesDenied | Handover => Scope::Cluster,
        }
    }

    /// Whether a node that it hits may have to replace itself.
    pub fn may_cost_disk(self) -> bool {
        self.scope() == Scope::Victim || self == Kind::UnreadableMark
    }

    /// Returns the bounds of its strength, if it has one.
    pub fn strengths(self) -> Option<(f64, f64)> {
        use Kind::*;
        match self {
            PowerLossAtWrite => Some((1.0, 2000.0)),
            StallRaft => Some((0.001, 0.05)),
            SlowSync | SlowStore | Delay | SlowWorker => Some((0.001, 30.0)),
            FailReads => Some((1000.0, 1e6)),
            TimeOutProposals => Some((20_000.0, 1e6)),
            FillDisk => Some((1.0, 700.0)),
            ClockAhead | ClockBehind => Some((0.001, YEAR_S)),
            ClockDrift => Some((100.0, 500_000.0)),
            FailStore => Some((1.0, 100.0)),
            Reset => Some((0.01, 10.0)),
            LoseChannels => Some((1.0, 30.0)),
            TakeMemory => Some((2.0, 30.0)),
            _ => None,
        }
    }
}

impl Trouble {
    /// Returns a trouble that begins now, and that its cause ends.
    pub fn of(kind: Kind, hits: &[u8]) -> Self {
        let hits = hits.to_vec();
        Trouble { kind, at: 0.0, lasts: 0.0, hits, strength: 0.0, to: Vec::new(), is_one_way: false, port: None }
    }

    pub fn delay(&self) -> Duration {
        Duration::from_secs_f64(self.strength)
    }

    pub fn hits_any(&self, numbers: &[u8]) -> bool {
        self.hits.iter().any(|number| numbers.contains(number))
    }

    pub fn hits_proxy(&self) -> bool {
        matches!(self.kind.scope(), Scope::Workers(_)) && self.hits_any(&PROXIES)
    }

    /// Returns the source and the destination of each link that it hits.
    pub fn links(&self) -> Vec<(u8, u8)> {
        let mut links = Vec::from_iter(self.hits.iter().flat_map(|from| self.to.iter().map(|to| (*from, *to))));
        if !self.is_one_way {
            links.extend(Vec::from_iter(links.iter().map(|(from, to)| (*to, *from))));
        }
        links
    }
}
