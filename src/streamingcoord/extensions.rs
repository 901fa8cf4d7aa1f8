//! The policies and interceptors that a program adds to the balancer of channels.

use std::sync::Arc;

use roost_core::config::{Problem, Streaming};

use crate::balancer::Interceptor;
use crate::policy::{Policy, Registry};

/// What a program adds to a node. The default adds nothing. All nodes of a cluster need the same, because the leader
/// uses its own.
#[derive(Clone, Default)]
pub struct Extensions {
    pub(crate) policies: Registry,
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
    pub fn problem(&self, config: &Streaming) -> Option<Problem> {
        if self.policies.get(&config.balancer_policy).is_some() {
            return None;
        }
        let known: Vec<&str> = self.policies.names().collect();
        let reason = format!("`{}` is not one of {}", config.balancer_policy, known.join(", "));
        Some(Problem { key: "streaming.balancer_policy".to_owned(), reason })
    }
}
