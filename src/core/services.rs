//! The parts of a node that several components use. Each component builds itself from them and the configuration.

use std::sync::Arc;

use crate::access::{Accounts, Hasher, PolicyCache, Strictness};
use crate::admin::operations::Operations;
use crate::admin::readiness::Health;
use crate::cluster::call::Requests;
use crate::cluster::keyring::Keyring;
use crate::cluster::leader::clock::{GuardedClock, SystemClock};
use crate::cluster::leader::tso::Oracle;
use crate::cluster::lessor::Lessor;
use crate::cluster::loads::Loads;
use crate::cluster::metastore::Metastore;
use crate::cluster::peers::Peers;
use crate::cluster::proposer::Proposer;
use crate::cluster::relay::Relay;
use crate::cluster::replica::Replica;
use crate::config::{Config, LiveConfig, Security};
use crate::nodes::StrayCallers;
use crate::nodes::milvus_channel::MilvusCluster;
use crate::process::metrics::Metrics;
use crate::proxies::ProxyStatuses;
use crate::quota::load::NodeLoads;
use crate::tls::Links;

/// What the components of one node share.
pub struct Services {
    pub replica: Arc<dyn Replica>,
    /// The settings in force, which may change at any time.
    pub config: LiveConfig,
    pub tls: Links,
    pub keyring: Arc<Keyring>,
    pub peers: Arc<Peers>,
    pub milvus: MilvusCluster,
    pub clock: Arc<GuardedClock>,
    pub oracle: Arc<Oracle>,
    pub proposer: Arc<Proposer>,
    pub metastore: Metastore,
    pub requests: Arc<Requests>,
    pub lessor: Arc<Lessor>,
    pub relay: Arc<Relay>,
    /// The loads that workers report with their keep-alives. Only the leader has them.
    pub loads: Arc<Loads>,
    /// The loads that the leader collects for quotas.
    pub node_loads: Arc<NodeLoads>,
    pub proxies: Arc<ProxyStatuses>,
    pub strays: Arc<StrayCallers>,
    pub security: Arc<Security>,
    pub strictness: Arc<Strictness>,
    /// Hashes new passwords.
    pub hasher: Hasher,
    pub accounts: Arc<Accounts>,
    pub policy: Arc<PolicyCache>,
    pub health: Arc<Health>,
    pub operations: Arc<Operations>,
    pub metrics: Arc<Metrics>,
}

impl Services {
    /// For a node without TLS.
    #[cfg(any(test, feature = "testing"))]
    pub fn new(replica: Arc<dyn Replica>, config: &Config, boot: u64) -> Self {
        Self::secured(replica, config, boot, Keyring::of(config), Links::default())
    }

    /// `boot` is the number of this start. `keyring` and `tls` are shared with the replica's own transport.
    pub fn secured(replica: Arc<dyn Replica>, config: &Config, boot: u64, keyring: Arc<Keyring>, tls: Links) -> Self {
        let live = LiveConfig::new(config.clone());
        let metrics = Arc::new(Metrics::new());
        metrics.register(|registry| tls.register(registry));
        let peers = Peers::sharing(keyring.cluster.clone());
        let peers = Arc::new(peers.secured(tls.peer.connector.clone(), tls.internal.connector.clone()));
        let milvus = MilvusCluster { name: config.names().cluster, tls: tls.milvus.clone() };
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), config.tso.max_clock_ahead_ms));
        let oracle = Oracle::new(replica.clone(), clock.clone(), config.tso.window_ms);
        let proposer = Proposer::new(replica.clone(), clock.clone());
        let metastore = Metastore::new(replica.clone(), proposer.clone(), oracle.clone(), live.clone());
        let requests = Requests::new(replica.node_id(), boot);
        let lessor = Lessor::new(replica.clone(), Arc::new(SystemClock::default()));
        let loads = Arc::<Loads>::default();
        let node_loads = Arc::<NodeLoads>::default();
        let security = Arc::new(config.security.clone());
        let hasher = Hasher::new(security.bcrypt_cost);
        Services {
            relay: Relay::new(
                replica.clone(),
                proposer.clone(),
                lessor.clone(),
                loads.clone(),
                peers.clone(),
                requests.clone(),
                metrics.clone(),
            ),
            proxies: Arc::default(),
            strays: Arc::default(),
            strictness: Strictness::new(replica.clone(), config),
            accounts: Accounts::new(metastore.clone(), hasher.clone(), security.clone()),
            policy: PolicyCache::new(replica.clone(), security.privilege_groups.clone()),
            health: Health::new(replica.clone(), peers.clone(), live.clone(), node_loads.clone(), &security),
            operations: Operations::new(replica.clone(), peers.clone(), milvus.clone()),
            replica,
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
