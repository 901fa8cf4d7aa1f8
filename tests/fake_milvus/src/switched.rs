//! Waiting for a change of a node's power or knobs.

use tokio::sync::watch;

use super::wire::Current;
use roost_core::pb::sim::Knobs;

/// Tells of changes of a node's switches.
pub struct Switched {
    pub current: watch::Receiver<Current>,
    pub knobs: watch::Receiver<Knobs>,
}

impl Switched {
    pub async fn changed(&mut self) {
        // The senders live as long as the node.
        tokio::select! {
            _ = self.current.changed() => {}
            _ = self.knobs.changed() => {}
        }
    }
}
