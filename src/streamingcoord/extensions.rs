//! Custom policies and interceptors that a program embedding Roost can add to the channel balancer.

use std::sync::Arc;

use roost_config::{ConfigProblem, StreamingConfig};

use crate::balancer::Interceptor;
use crate::policy::{Policy, PolicyRegistry};

/// The custom extensions of a node; empty by default. All nodes of a cluster need the same extensions, because
/// whichever node is the leader uses its own.
#[derive(Clone, Default)]
pub struct Extensions {
    pub(crate) policies: PolicyRegistry,
    pub(crate) interceptors: Vec<Arc<dyn Interceptor>>,
}

impl Extensions {
    /// Adds a policy that `streaming.balancer_policy` may name. It replaces a policy of the same name.
    #[must_use]
    pub fn with_policy(mut self, policy: impl Policy + 'static) -> Self {
        self.policies.register(Arc::new(policy));
        self
    }

    /// Adds an interceptor. Interceptors are called in this order, before the built-in ones.
    #[must_use]
    pub fn with_interceptor(mut self, interceptor: impl Interceptor) -> Self {
        self.interceptors.push(Arc::new(interceptor));
        self
    }

    /// Returns a problem if the configured policy is unknown. The configuration cannot check this itself, because
    /// `roostctl` also reads it and has no extensions.
    pub fn problem(&self, config: &StreamingConfig) -> Option<ConfigProblem> {
        if self.policies.get(&config.balancer_policy).is_some() {
            return None;
        }
        let names: Vec<&str> = self.policies.names().collect();
        let reason = format!("`{}` is not one of {}", config.balancer_policy, names.join(", "));
        Some(ConfigProblem { key: "streaming.balancer_policy".to_owned(), reason })
    }
}
