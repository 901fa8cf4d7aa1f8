//! Draws a plan from a seed. Each run takes only some kinds of actions and troubles, so that these meet often, and
//! every number is drawn on a logarithmic scale, so that no size is the usual one.

use std::collections::BTreeMap;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::Action::{self, *};
use super::*;

const SHORTEST_RUN_S: f64 = 40.0;
const TROUBLES_MAX: f64 = 32.0;
const WEIGHT_MAX: f64 = 6.0;

const TENANT_ACTIONS: [Action; 7] = [Delete, Flush, Create, Reload, Reindex, Compact, AddField];
/// These have known faults at the last release's apply version.
const NEWER_TENANT_ACTIONS: [Action; 10] =
    [Import, Drop, Undrop, Idle, AddPartition, DropPartition, Truncate, Alias, ReplaceIndex, RestoreMoment];
const MILVUS_3_ACTIONS: [Action; 6] = [TwoPhaseImport, DropField, AddFunction, AddText, Snapshot, ExportSnapshot];
const OPERATOR_ACTIONS: [Action; 8] = [Routine, FlushAll, Lead, Balance, Withdraw, DenyWrites, Collect, Backup];
/// A second operator leaves nothing behind that the first one's restore could bring back.
const COLLEAGUE_ACTIONS: [Action; 4] = [FlushAll, Lead, Balance, Collect];
const HANDOVERS: [Action; 7] = [Restore, Restore, Restore, Recover, Drill, Export, Move];

const WALS: [&str; 3] = ["woodpecker", "kafka", "pulsar"];

/// Troubles meet on one worker only if a run keeps them to a few.
const TROUBLED_WORKERS: [&[u8]; 6] =
    [&WORKERS, &STREAMING_NODES, &STREAMING_NODES, &QUERY_NODES, &DATA_NODES, &PROXIES];

/// Most work goes on under these. Each may last for most of a short run, so that actions and troubles meet it.
const BACKGROUNDS: [(Kind, &[u8]); 6] = [
    (Kind::TimeOutProposals, &[]),
    (Kind::KeepChannels, &STREAMING_NODES),
    (Kind::StuckLoads, &QUERY_NODES),
    (Kind::TakeMemory, &QUERY_NODES),
    (Kind::FillWorkerDisk, &DATA_NODES),
    (Kind::ClosedPort, &PROXIES),
];
const BACKGROUND_CHANCE: f64 = 0.2;
/// Little progress is expected under them, so they leave the rest of a long run to its checks.
const BACKGROUND_MAX_S: f64 = 120.0;

/// Each group makes something happen within a run that takes hours or gigabytes with the shipped settings.
const TUNINGS: [&[(&str, &str)]; 8] = [
    &[("raft.snapshot_log_bytes", "65536"), ("raft.keep_log_bytes", "131072")],
    &[("object_storage.gc_interval_ms", "10000"), (DROP_TOLERANCE, "20000")],
    &[("object_storage.gc_heartbeat_ms", "5000")],
    &[("compaction.level0_min_logs", "2"), ("compaction.level0_interval_ms", "1000")],
    &[("compaction.interval_ms", "5000"), ("compaction.storage_upgrade_interval_ms", "5000")],
    &[("index.min_segment_rows", "1")],
    &[("cluster.replace_after_ms", "5000")],
    &[("query.load_timeout_ms", "15000"), ("streaming.balancer_operation_timeout_ms", "5000")],
];

pub struct Limits {
    /// The longest run.
    pub seconds: f64,
    /// Then only the links between peer ports can be troubled.
    pub is_in_real_time: bool,
    /// Real nodes have their own clocks and versions, and only their power can be switched.
    pub has_real_nodes: bool,
}

struct Draw<'l> {
    rng: StdRng,
    limits: &'l Limits,
    seconds: f64,
    /// Those that troubles hit.
    workers: &'static [u8],
}

impl Plan {
    pub fn draw(seed: u64, limits: &Limits) -> Plan {
        let mut rng = StdRng::seed_from_u64(seed);
        // A run costs as much as it lasts, so each doubling of the length is half as likely.
        let seconds = (SHORTEST_RUN_S * 2.0 / rng.random_range(1e-4..2.0_f64)).min(limits.seconds).round();
        let mut draw = Draw { rng, limits, seconds, workers: &WORKERS };
        let mut cluster = draw.setup();
        let users = draw.users(&cluster);
        cluster.has_node_keys = users.iter().any(|user| user.does.contains(&Move));
        let troubles = draw.troubles(&cluster);
        Plan { seconds, cluster, users, troubles }
    }
}

impl Draw<'_> {
    fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    fn number(&mut self, least: f64, most: f64) -> f64 {
        logarithmic(&mut self.rng, least, most)
    }

    /// Returns one, some or all.
    fn some<T: Copy>(&mut self, all: &[T]) -> Vec<T> {
        let count = self.number(1.0, all.len() as f64 + 1.0) as usize;
        all.sample(&mut self.rng, count).copied().collect()
    }

    fn setup(&mut self) -> Setup {
        let tunings = Vec::from_iter(TUNINGS.iter().filter(|_| self.rng.random()));
        let pairs = tunings.into_iter().copied().flatten();
        let settings = BTreeMap::from_iter(pairs.map(|(key, value)| (key.to_string(), value.to_string())));
        if self.limits.has_real_nodes {
            return Setup { milvus: MILVUS_2.into(), settings, ..Setup::default() };
        }
        let is_older = self.chance(0.08);
        let wals = if !is_older && self.chance(0.25) { self.some(&WALS) } else { Vec::new() };
        Setup {
            nodes: if self.chance(0.1) { 5 } else { 3 },
            milvus: if is_older || self.chance(0.3) { MILVUS_2 } else { MILVUS_3 }.into(),
            is_unfenced: self.chance(0.3),
            wals: wals.into_iter().map(str::to_owned).collect(),
            is_older,
            maps_files: self.chance(0.2),
            has_node_keys: false,
            row_bytes: self.number(64.0, 65_536.0) as u64,
            settings,
        }
    }

    fn users(&mut self, cluster: &Setup) -> Vec<UserPlan> {
        let mut users = vec![self.user(Role::Auditor, 2.0, 5.0), self.operator(cluster)];
        for _ in 0..self.number(1.0, 5.0) as usize {
            users.push(self.tenant(cluster));
        }
        for (role, actions) in [(Role::Keys, 60.0), (Role::Numbers, 60.0), (Role::Catalog, 15.0)] {
            for _ in 0..self.rng.random_range(1..=2) {
                users.push(self.user(role, actions / 5.0, actions));
            }
        }
        users.extend([Role::Watcher, Role::Leases].map(|role| self.user(role, 3.0, 10.0)));
        users.extend((!cluster.is_older).then(|| self.user(Role::Guest, 2.0, 15.0)));
        if !cluster.is_older && self.chance(0.5) {
            users.push(UserPlan { does: self.some(&COLLEAGUE_ACTIONS), ..self.user(Role::Operator, 1.5, 6.0) });
        }
        users
    }

    /// The run is between `least` and `most` times as long as the user's longest pause.
    fn user(&mut self, role: Role, least: f64, most: f64) -> UserPlan {
        let pause = self.number(self.seconds / most, self.seconds / least);
        UserPlan { role, at: 0.0, pause, does: Vec::new(), in_order: false }
    }

    fn tenant(&mut self, cluster: &Setup) -> UserPlan {
        let mut actions = TENANT_ACTIONS.to_vec();
        actions.extend(NEWER_TENANT_ACTIONS.iter().filter(|_| !cluster.is_older));
        actions.extend(MILVUS_3_ACTIONS.iter().filter(|_| cluster.milvus == MILVUS_3));
        let share = self.number(0.1, 1.0);
        actions.retain(|_| self.rng.random_bool(share));
        for (second, first) in [(Undrop, Drop), (DropPartition, AddPartition), (DropField, AddField)] {
            actions.extend(actions.contains(&second).then_some(first));
        }
        // With equal weights, each state that takes a few actions to build would soon be released or dropped.
        let weigh = |action| std::iter::repeat_n(action, self.number(1.0, WEIGHT_MAX) as usize);
        let mut does = Vec::from_iter(actions.into_iter().flat_map(weigh));
        does.extend(std::iter::repeat_n([Delete, Flush], does.len() / 8 + 1).flatten());
        UserPlan { does, ..self.user(Role::Tenant, 3.0, 20.0) }
    }

    fn operator(&mut self, cluster: &Setup) -> UserPlan {
        let mut does = self.some(&OPERATOR_ACTIONS);
        if cluster.is_older {
            does.extend([Upgrade; 3]);
        } else if !self.limits.has_real_nodes {
            does.push(if cluster.milvus == MILVUS_3 { SwitchStorage } else { UpgradeMilvus });
        }
        does.extend(cluster.wals.iter().flat_map(|_| [ChangeWal; 2]));
        // A state from before a change to Woodpecker gives up the later writes.
        if self.chance(0.35) && !cluster.wals.iter().any(|kind| kind == "woodpecker") {
            does.extend([Backup, Backup]);
            does.extend(if cluster.is_older { Some(&Restore) } else { HANDOVERS.choose(&mut self.rng) });
            // Real nodes need more of a coordinator than the simulated mixcoord does.
            does.retain(|action| *action != Move || !self.limits.has_real_nodes);
        }
        UserPlan { does, ..self.user(Role::Operator, 1.5, 6.0) }
    }

    fn troubles(&mut self, cluster: &Setup) -> Vec<Trouble> {
        let mut kinds =
            Vec::from_iter(Kind::value_variants().iter().copied().filter(|kind| self.allows(*kind, cluster)));
        // While Roost has no quorum, nothing that happens to a worker is felt.
        if self.chance(0.5) {
            self.workers = TROUBLED_WORKERS[self.rng.random_range(0..TROUBLED_WORKERS.len())];
            kinds.retain(|kind| !self.targets(*kind).is_empty());
        }
        // Most faults need a leader that changes or fails too.
        kinds.extend([Kind::Kill, Kind::Cut, Kind::Cut, Kind::CrashWorker, Kind::FailReads, Kind::TimeOutProposals]);
        let count = self.number(2.0, 14.0) as usize;
        let kinds = Vec::from_iter(kinds.sample(&mut self.rng, count).copied());
        let victim = self.rng.random_range(1..=cluster.nodes);
        let mut troubles: Vec<Trouble> = Vec::new();
        for _ in 0..self.number(4.0, TROUBLES_MAX) as usize {
            let kind = kinds[self.rng.random_range(0..kinds.len())];
            // Half of them come while the cluster still copes with the previous one.
            let at = match troubles.last() {
                Some(previous) if self.rng.random() => previous.at + self.number(0.001, 60.0),
                _ => self.rng.random_range(0.0..self.seconds),
            };
            troubles.push(self.trouble(kind, (at * 1e3).round() / 1e3, cluster.nodes, victim));
        }
        troubles.extend(self.backgrounds(cluster, victim));
        troubles.retain(|trouble| trouble.at < self.seconds);
        troubles.sort_by(|one, other| one.at.total_cmp(&other.at));
        troubles
    }

    fn backgrounds(&mut self, cluster: &Setup, victim: u8) -> Vec<Trouble> {
        let mut troubles = Vec::new();
        for (kind, workers) in BACKGROUNDS {
            if self.allows(kind, cluster) && self.chance(BACKGROUND_CHANCE) {
                self.workers = workers;
                let at = self.rng.random_range(0.0..self.seconds / 3.0).round();
                troubles.push(Trouble { lasts: BACKGROUND_MAX_S, ..self.trouble(kind, at, cluster.nodes, victim) });
            }
        }
        troubles
    }

    /// Returns the workers of this run that a kind can hit.
    fn targets(&self, kind: Kind) -> Vec<u8> {
        let Scope::Workers(workers) = kind.scope() else { return Vec::new() };
        workers.iter().copied().filter(|worker| self.workers.contains(worker)).collect()
    }

    fn allows(&self, kind: Kind, cluster: &Setup) -> bool {
        use Kind::*;
        match (kind, kind.scope()) {
            (Withdrawn, _) | (_, Scope::Cluster) => false,
            (CrashWorker | StopWorker | PauseWorker, _) => true,
            (_, Scope::Workers(_)) => !self.limits.has_real_nodes,
            (ClockAhead | ClockBehind | ClockDrift, _) => !self.limits.has_real_nodes && !cluster.is_older,
            _ if kind.may_cost_disk() => !cluster.is_older,
            _ => true,
        }
    }

    fn trouble(&mut self, kind: Kind, at: f64, nodes: u8, victim: u8) -> Trouble {
        let nodes = Vec::from_iter(1..=nodes);
        // Most timeouts are seconds, and only longer troubles reach them.
        let shortest = if self.chance(0.25) { 0.001 } else { 4.0 };
        let lasts = self.number(shortest, self.seconds);
        let strength = kind.strengths().map_or(0.0, |(least, most)| self.number(least, most));
        let hits = match kind.scope() {
            Scope::Victim => vec![victim],
            // What hits only one worker of a role is often not felt, because the other takes over.
            Scope::Workers(_) if self.chance(0.25) => self.targets(kind),
            Scope::Workers(_) => self.some(&self.targets(kind)),
            _ if self.chance(0.3) => nodes.sample(&mut self.rng, 1).copied().collect(),
            _ => self.some(&nodes),
        };
        let trouble = Trouble { at, lasts, strength, ..Trouble::of(kind, &hits) };
        if kind.scope() == Scope::Links { self.links(trouble, &nodes) } else { trouble }
    }

    fn links(&mut self, mut trouble: Trouble, nodes: &[u8]) -> Trouble {
        trouble.hits.truncate(nodes.len() - 1);
        let peers = Vec::from_iter(nodes.iter().copied().filter(|node| !trouble.hits.contains(node)));
        trouble.to = match self.rng.random_range(0..4) {
            _ if self.limits.is_in_real_time => self.some(&peers),
            0 => peers,
            1 => [peers, vec![USERS_HOST, WORKERS_HOST]].concat(),
            _ => self.some(&[peers, vec![USERS_HOST, WORKERS_HOST]].concat()),
        };
        trouble.is_one_way = self.chance(0.3);
        if self.chance(0.5) {
            std::mem::swap(&mut trouble.hits, &mut trouble.to);
        }
        if self.limits.is_in_real_time {
            trouble.port = Some(Port::Peer);
        } else if self.chance(0.3) {
            trouble.port = [Port::Client, Port::Internal, Port::Peer].choose(&mut self.rng).copied();
        }
        trouble
    }
}
