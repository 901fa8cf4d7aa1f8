//! The policies that can be selected by name: the built-in ones, and any that a program adds.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{PChannelCountFair, Policy, VChannelFair};

#[derive(Clone)]
pub struct PolicyRegistry {
    by_name: BTreeMap<&'static str, Arc<dyn Policy>>,
}

impl Default for PolicyRegistry {
    /// Contains the built-in policies.
    fn default() -> Self {
        let mut registry = PolicyRegistry { by_name: BTreeMap::new() };
        registry.register(Arc::new(VChannelFair));
        registry.register(Arc::new(PChannelCountFair));
        registry
    }
}

impl PolicyRegistry {
    /// Adds a policy. Replaces and returns an existing policy of the same name.
    pub fn register(&mut self, policy: Arc<dyn Policy>) -> Option<Arc<dyn Policy>> {
        self.by_name.insert(policy.name(), policy)
    }

    pub fn get(&self, name: &str) -> Option<Arc<dyn Policy>> {
        self.by_name.get(name).cloned()
    }

    /// Returns the names in sorted order.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.by_name.keys().copied()
    }
}
