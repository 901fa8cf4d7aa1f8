//! The dependencies that a node's components share. Each component is built from them and the configuration.

use std::sync::Arc;

use roost_cluster::call::RequestTracker;
use roost_cluster::keyring::Keyring;
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::leader::tso::TsoAllocator;
use roost_cluster::lessor::Lessor;
use roost_cluster::loads::WorkerLoads;
use roost_cluster::metastore::Metastore;
use roost_cluster::peers::Peers;
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::relay::Relay;
use roost_config::{Config, LiveConfig, SecurityConfig};
use roost_platform::process::metrics::Metrics;
use roost_platform::tls::TlsLinks;

use crate::access::{PasswordHasher, PolicyCache, PolicyLimit, RbacManager};
use crate::inspect::readiness::NodeHealth;
use crate::inspect::system_info::SystemInfo;
use crate::nodes::StrayCallers;
use crate::nodes::milvus_channel::MilvusCluster;
use crate::proxies::ProxyRegistry;
use crate::quota::load::NodeLoads;

pub struct NodeServices {
    pub raft: Arc<dyn RaftNode>,
    /// The current configuration, which may change at any time.
    pub config: LiveConfig,
    pub tls: TlsLinks,
    pub keyring: Arc<Keyring>,
    pub peers: Arc<Peers>,
    pub milvus: MilvusCluster,
    pub clock: Arc<GuardedClock>,
    pub oracle: Arc<TsoAllocator>,
    pub proposer: Arc<Proposer>,
    pub metastore: Metastore,
    pub requests: Arc<RequestTracker>,
    pub lessor: Arc<Lessor>,
    pub relay: Arc<Relay>,
    /// The loads that workers report with their keep-alives. Only the leader has them.
    pub loads: Arc<WorkerLoads>,
    /// The loads that the leader collects for quotas.
    pub node_loads: Arc<NodeLoads>,
    pub proxies: Arc<ProxyRegistry>,
    /// Milvus processes that call with the wrong cluster name or root path.
    pub strays: Arc<StrayCallers>,
    pub security: Arc<SecurityConfig>,
    pub hasher: PasswordHasher,
    pub accounts: Arc<RbacManager>,
    pub policy: Arc<PolicyCache>,
    pub health: Arc<NodeHealth>,
    pub system_info: Arc<SystemInfo>,
    pub metrics: Arc<Metrics>,
}

impl NodeServices {
    /// Creates the services of a node without TLS.
    #[cfg(any(test, feature = "testing"))]
    pub fn new(raft: Arc<dyn RaftNode>, config: &Config, boot: u64) -> Self {
        Self::with_tls(raft, config, boot, Keyring::from_config(config), TlsLinks::default())
    }

    /// `boot` is this process's boot id. `keyring` and `tls` are shared with the Raft transport.
    pub fn with_tls(raft: Arc<dyn RaftNode>, config: &Config, boot: u64, keyring: Arc<Keyring>, tls: TlsLinks) -> Self {
        let live = LiveConfig::new(config.clone());
        let metrics = Arc::new(Metrics::new());
        metrics.register(|registry| tls.register(registry));
        let peers = Arc::new(connect_peers(&raft, &keyring, &tls));
        let milvus = MilvusCluster { name: config.names().cluster, tls: tls.milvus.clone() };
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), config.tso.max_clock_ahead_ms));
        let oracle = TsoAllocator::new(raft.clone(), clock.clone(), config.tso.window_ms);
        let proposer = Proposer::new(raft.clone(), clock.clone());
        let policy = PolicyCache::new(raft.clone(), config.security.privilege_groups.clone());
        let metastore = Metastore::new(raft.clone(), proposer.clone(), oracle.clone(), live.clone())
            .with_limit(PolicyLimit::new(policy.clone()));
        let requests = RequestTracker::new(raft.node_id(), boot);
        let lessor = Lessor::new(raft.clone(), Arc::new(SystemClock::default()));
        let loads = Arc::<WorkerLoads>::default();
        let node_loads = Arc::<NodeLoads>::default();
        let security = Arc::new(config.security.clone());
        let hasher = PasswordHasher::new(security.bcrypt_cost);
        NodeServices {
            relay: Relay::new(
                raft.clone(),
                proposer.clone(),
                lessor.clone(),
                loads.clone(),
                peers.clone(),
                requests.clone(),
                metrics.clone(),
            ),
            proxies: Arc::default(),
            strays: Arc::default(),
            accounts: RbacManager::new(metastore.clone(), hasher.clone(), security.clone(), policy.clone()),
            policy,
            health: NodeHealth::new(raft.clone(), peers.clone(), live.clone(), node_loads.clone()),
            system_info: SystemInfo::new(raft.clone(), peers.clone(), milvus.clone()),
            raft,
            config: live,
            tls,
            keyring,
            peers,
            milvus,
            clock,
            oracle,
            proposer,
            metastore,
            requests,
            lessor,
            loads,
            node_loads,
            security,
            hasher,
            metrics,
        }
    }
}

fn connect_peers(raft: &Arc<dyn RaftNode>, keyring: &Keyring, tls: &TlsLinks) -> Peers {
    let peers = Peers::with_shared_secret(keyring.cluster.clone());
    let peers = peers.with_tls(tls.peer.connector.clone(), tls.internal.connector.clone());
    // Each call carries the proof of the secret, which an eavesdropper could reuse.
    let has_safer_link = tls.internal.connector.is_plain() && !tls.peer.connector.is_plain();
    if has_safer_link { peers.over_peer_link(raft.clone()) } else { peers }
}
