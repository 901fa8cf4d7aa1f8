//! The system under test: three or five machines with `roostd`, Milvus' processes, their network and a local store.
//! Users call it, and troubles and operators impair it.

pub mod config;
pub mod ctl;
pub mod faults;
mod links;
pub mod login;
pub mod members;
pub mod node;

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use roost_state_machine::pb::sim::{Power, SwitchRequest};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{sleep, timeout};

use crate::history::{Defect, Fact, History, Id};
use crate::plan::{PROXIES, QUERY_NODES, Setup, WORKERS, WORKERS_HOST};
use crate::support::config::{SECRET, Settings};
use crate::support::ports::{Addresses, Ports};
use crate::support::sim::Sim;
use ctl::Roostctl;
use faults::{Faults, WorkerFaults};
use links::Links;
use node::Node;

const SUPERVISOR_INTERVAL: Duration = Duration::from_millis(250);
const OBSERVER_INTERVAL: Duration = Duration::from_secs(3);
const CONTROL_PORT_SLOT: u64 = 9;
/// A simulated query node has room for two such loads at once.
const MAPPED_LOAD_BYTES: u64 = 3 << 30;

pub fn is_simulated() -> bool {
    std::env::var_os("LOCKSTEP_WORLD").is_some()
}

pub fn port_of(address: &str) -> u16 {
    address.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or_default()
}

#[derive(Clone, Debug)]
pub struct Programs {
    /// `roostctl` is beside it.
    pub roostd: PathBuf,
    /// The last release's `roostd`.
    pub released: Option<PathBuf>,
    /// `roost-sim`, or a program with its control API.
    pub workers: PathBuf,
    pub has_real_nodes: bool,
    pub shim: PathBuf,
    /// The deliberate error to switch on, in a build that has them.
    pub fault: Option<String>,
}

impl Programs {
    fn variables(&self) -> Settings {
        let log = std::env::var("CHAOS_LOG").map(|filter| ("ROOST_LOG_LEVEL", filter));
        self.fault.clone().map(|name| ("ROOST_MUTATION", name)).into_iter().chain(log).collect()
    }
}

type Impair = Box<dyn Fn(&mut Faults)>;

pub struct Site {
    pub history: Rc<History>,
    pub programs: Programs,
    pub setup: Setup,
    pub home: PathBuf,
    pub addresses: Vec<Addresses>,
    /// Where the proxies serve clients.
    pub proxies: Vec<String>,
    pub workers: Sim,
    pub links: Links,
    /// Held from the loss of a disk or a handover until all nodes are back. Two at once may lose writes by right.
    pub disks: Mutex<()>,
    /// Whether users are to wait. It is set, even to the same, when a new cluster takes over.
    pub is_closed: watch::Sender<bool>,
    nodes: Vec<RefCell<Node>>,
    impairments: RefCell<BTreeMap<Id, Impair>>,
    enforced_workers: Mutex<[WorkerFaults; WORKERS.len()]>,
    has_changed: Notify,
    _ports: [Ports; 2],
}

/// Ends when it is dropped.
pub struct Impairment<'s> {
    site: &'s Site,
    id: Id,
}

impl Drop for Impairment<'_> {
    fn drop(&mut self) {
        self.site.impairments.borrow_mut().remove(&self.id);
        self.site.has_changed.notify_one();
    }
}

impl Site {
    /// Starts the workers. The nodes start with [`Site::supervise`].
    pub async fn new(home: &Path, programs: &Programs, setup: &Setup, history: Rc<History>) -> Result<Site> {
        for dir in ["store", "backups", "exports"] {
            fs::create_dir(home.join(dir))?;
        }
        fs::write(home.join("password"), login::PASSWORD)?;
        let ports = [Ports::claim(), Ports::claim()];
        let addresses = Vec::from_iter((1..=setup.nodes).map(|number| ports[0].addrs(number.into())));
        let args = config::workers(setup, &addresses, port_of(&ports[1].addrs(1).client), &home.join("store"));
        let control = ports[0].addrs(CONTROL_PORT_SLOT).client;
        let workers = Sim::start_on(WORKERS_HOST, &programs.workers, home, &control, &args)?;
        let proxies = find_proxies(&workers).await?;
        let mut links = Links::new();
        let mut nodes = Vec::new();
        for (number, own) in (1..).zip(&addresses) {
            let node_home = home.join(format!("node-{number}"));
            let config = config::node(&node_home, own, &addresses, &proxies, home);
            let mut node = Node::new(number, &node_home, programs, &config)?;
            node.is_older = setup.is_older;
            node.variables = config::variables(setup);
            node.variables.push(("ROOST_SHIM_ROUTES".to_owned(), route_peers(&mut links, number, &addresses).await?));
            nodes.push(RefCell::new(node));
        }
        Ok(Site {
            history,
            programs: programs.clone(),
            setup: setup.clone(),
            home: home.to_owned(),
            addresses,
            proxies,
            workers,
            links,
            disks: Mutex::default(),
            is_closed: watch::Sender::default(),
            nodes,
            impairments: RefCell::default(),
            enforced_workers: Mutex::default(),
            has_changed: Notify::new(),
            _ports: ports,
        })
    }

    pub fn numbers(&self) -> Vec<u8> {
        (1..=self.setup.nodes).collect()
    }

    pub fn node(&self, number: u8) -> RefMut<'_, Node> {
        self.nodes[usize::from(number - 1)].borrow_mut()
    }

    pub fn address(&self, number: u8) -> &Addresses {
        &self.addresses[usize::from(number - 1)]
    }

    /// Returns `roostctl` with the cluster's secret. It asks the nodes in a random order.
    pub fn roostctl(&self) -> Roostctl {
        let mut numbers = self.numbers();
        rand::seq::SliceRandom::shuffle(numbers.as_mut_slice(), &mut rand::rng());
        self.roostctl_at(numbers.into_iter().map(|number| self.address(number).internal.clone()).collect())
    }

    pub fn roostctl_at(&self, endpoints: Vec<String>) -> Roostctl {
        let mut roostctl = Roostctl::next_to(&self.programs.roostd, endpoints);
        roostctl.env.push(("ROOST_CLUSTER_SECRET", SECRET.to_owned()));
        roostctl.env.extend(self.programs.fault.clone().map(|name| ("ROOST_MUTATION", name)));
        roostctl
    }

    /// Adds to the faults, and returns when they hold.
    pub async fn impair(&self, impair: impl Fn(&mut Faults) + 'static) -> Result<Impairment<'_>> {
        let id = self.history.next_id();
        self.impairments.borrow_mut().insert(id, Box::new(impair));
        let impairment = Impairment { site: self, id };
        self.enforce().await?;
        Ok(impairment)
    }

    /// Ends faults, and restarts processes that have exited. It ends only with an error.
    pub async fn supervise(&self) -> Result<()> {
        loop {
            self.enforce().await?;
            let _ = timeout(SUPERVISOR_INTERVAL, self.has_changed.notified()).await;
        }
    }

    /// Reports the complaints of the simulated nodes, and each node that has set its disk aside. It does not end.
    pub async fn observe(&self) {
        loop {
            sleep(OBSERVER_INTERVAL).await;
            let of_wals = self.workers.wals_after(u64::MAX).await.unwrap_or_default().violations;
            for violation in self.workers.violations().await.unwrap_or_default().into_iter().chain(of_wals) {
                self.history.learn(Fact::Defect(Defect::Protocol, violation));
            }
            for node in self.numbers().into_iter().filter(|number| self.node(*number).has_replaced_disk()) {
                self.history.learn(Fact::ReplacedDisk { node });
            }
        }
    }

    /// Kills the nodes. Returns the warnings, errors and panics in their logs, without digits.
    pub fn stop(&self) -> Result<BTreeSet<String>> {
        let is_warning = |line: &&str| [" WARN ", " ERROR ", "panicked"].iter().any(|word| line.contains(word));
        let mut warnings = BTreeSet::new();
        for mut node in self.nodes.iter().map(RefCell::borrow_mut) {
            node.kill()?;
            warnings.extend(node.log().lines().filter(is_warning).map(|line| line.replace(char::is_numeric, "")));
        }
        Ok(warnings)
    }

    fn faults(&self) -> Faults {
        let mut faults = Faults::default();
        for number in QUERY_NODES.into_iter().filter(|_| self.setup.maps_files) {
            faults.worker(number).knobs.mapped_load_bytes = MAPPED_LOAD_BYTES;
        }
        for impair in self.impairments.borrow().values() {
            impair(&mut faults);
        }
        faults
    }

    async fn enforce(&self) -> Result<()> {
        let mut faults = self.faults();
        self.links.set(&faults.links)?;
        for number in self.numbers() {
            let exit = self.node(number).enforce(faults.node(number))?;
            if let Some(exit) = exit {
                self.history.learn(exit);
            }
        }
        let mut enforced = self.enforced_workers.lock().await;
        for (number, enforced) in WORKERS.into_iter().zip(enforced.iter_mut()) {
            let wanted = *self.faults().worker(number);
            if wanted != *enforced {
                let power = if wanted.power() == enforced.power() { Power::Unspecified } else { wanted.power() };
                let knobs = Some(wanted.knobs);
                let request = SwitchRequest { number: number.into(), power: power.into(), knobs, ..Default::default() };
                self.workers.control().switch(request).await.context("switching a worker")?;
                *enforced = wanted;
            }
        }
        Ok(())
    }
}

async fn find_proxies(workers: &Sim) -> Result<Vec<String>> {
    let find = async {
        loop {
            let nodes = workers.nodes().await.unwrap_or_default();
            if nodes.len() == WORKERS.len() {
                return PROXIES.map(|number| nodes[usize::from(number - 1)].address.clone()).into();
            }
            sleep(SUPERVISOR_INTERVAL).await;
        }
    };
    timeout(Duration::from_secs(120), find).await.context("the workers do not start")
}

/// Returns the routes of a node's shim.
async fn route_peers(links: &mut Links, from: u8, nodes: &[Addresses]) -> Result<String> {
    let mut routes = Vec::new();
    for (to, addresses) in (1..).zip(nodes) {
        let port = port_of(&addresses.peer);
        routes.push(format!("{port}={}", links.route(from, to, port).await?));
    }
    Ok(routes.join(","))
}
