//! Settings for balancing physical channels. The policies are in `streamingcoord::policy`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Tuning parameters of a pchannel balance policy.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// Assigned channels move only if this lowers the imbalance cost (see [`Weights`]) by more than the tolerance.
    pub tolerance: f64,
    /// Maximum number of channels that one plan moves for balance. Unassigned channels and channels of draining nodes
    /// are not counted.
    pub max_step: usize,
    /// If false, assigned channels move only when their node drains or an operator moves them.
    pub allow_rebalance: bool,
    /// The balancer prefers nodes that have these labels and values.
    pub preferred_labels: BTreeMap<String, String>,
    pub weights: Weights,
}

impl Default for Settings {
    /// Milvus 2.6's defaults (streaming.walBalancer.balancePolicy).
    fn default() -> Self {
        let preferred_labels = BTreeMap::new();
        let weights = Weights::default();
        Settings { tolerance: 0.01, max_step: 3, allow_rebalance: true, preferred_labels, weights }
    }
}

/// Weights of the terms in the balancer's cost function, see `streamingcoord::policy`. 0.0 disables a term.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Weights {
    /// Weight of the squared relative deviation of a node's pchannel count from its fair share.
    pub pchannels: f64,
    /// Weight of the same deviation for vchannels.
    pub vchannels: f64,
    /// Weight of each pair of pchannels on one node, multiplied by how similar their collections are.
    pub affinity: f64,
    /// The relative decrease of a node's share for each 1.0 by which its reported load exceeds the average.
    pub load: f64,
    /// The influence of a node's capacity on its share. At 1.0, twice the capacity means twice the share.
    pub capacity: f64,
    /// Weight of the fraction of channels on nodes without the preferred labels. A node with some of the labels counts
    /// in proportion to the missing ones.
    pub labels: f64,
    /// Weight of the penalty for placing channels away from their former owners: none on the most recent owner, half on
    /// the owner before that, and so on. A channel whose former owners are all gone has no penalty.
    pub former: f64,
}

impl Default for Weights {
    fn default() -> Self {
        Weights { pchannels: 0.4, vchannels: 0.3, affinity: 0.01, load: 0.25, capacity: 1.0, labels: 3.0, former: 0.03 }
    }
}

impl Weights {
    /// Weights that balance only the number of pchannels.
    pub const OF_PCHANNELS: Weights =
        Weights { pchannels: 1.0, vchannels: 0.0, affinity: 0.0, load: 0.0, capacity: 0.0, labels: 0.0, former: 0.0 };

    pub fn named(&self) -> [(&'static str, f64); 7] {
        let Weights { pchannels, vchannels, affinity, load, capacity, labels, former } = *self;
        [
            ("pchannels", pchannels),
            ("vchannels", vchannels),
            ("affinity", affinity),
            ("load", load),
            ("capacity", capacity),
            ("labels", labels),
            ("former", former),
        ]
    }
}
