//! A `roostd` with its own balancer policy and interceptor. It takes the flags and the configuration of `roostd`:
//!
//! ```text
//! ROOST_STREAMING_BALANCER_POLICY=oldestNode HOLD_FILE=/tmp/hold cargo run --example own_policy -- --dev
//! ```

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use roost::server::{self, Extensions};
use roost::streamingcoord::balancer::{Intended, Interceptor, Outcome};
use roost::streamingcoord::policy::{ClusterView, Move, Plan, Policy, Settings};

/// Assigns every channel that needs an owner to the oldest node, leaving the others on standby. Never rebalances.
struct OldestNode;

impl Policy for OldestNode {
    fn name(&self) -> &'static str {
        "oldestNode"
    }

    fn plan(&self, view: &ClusterView, _settings: &Settings) -> Plan {
        // The nodes are sorted by id, and ids grow.
        let oldest = view.nodes.iter().find(|node| !node.frozen && !node.draining);
        let mut plan = Plan::default();
        for channel in &view.channels {
            if view.nodes.iter().any(|node| Some(node.id) == channel.owner && !node.draining) {
                continue;
            }
            if let Some(node) = oldest {
                let reason = "the oldest node takes all channels".to_owned();
                plan.moves.push(Move { channel: channel.name.clone(), from: channel.owner, to: node.id, reason });
            } else if channel.owner.is_none() {
                plan.unplaced.push(channel.name.clone());
            }
        }
        plan
    }
}

/// Rejects all assignments while a file exists, and logs the outcome of each finished assignment.
struct HoldInterceptor {
    file: PathBuf,
}

impl Interceptor for HoldInterceptor {
    fn name(&self) -> &'static str {
        "hold"
    }

    fn before(&self, _assignment: &Intended, _dry_run: bool) -> Result<(), String> {
        if self.file.exists() {
            return Err(format!("{} exists", self.file.display()));
        }
        Ok(())
    }

    fn after(&self, channel: &str, _term: i64, node: i64, outcome: &Outcome, _elapsed: Duration) {
        tracing::info!("{channel} to node {node}: {outcome:?}");
    }
}

fn main() -> ExitCode {
    let mut extensions = Extensions::default().with_policy(OldestNode);
    if let Some(file) = std::env::var_os("HOLD_FILE") {
        extensions = extensions.with_interceptor(HoldInterceptor { file: file.into() });
    }
    server::main_with(extensions)
}
