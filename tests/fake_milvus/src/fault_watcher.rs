//! Watches a node's power state and injected faults (knobs) for changes.

use roost_state_machine::pb::sim::Knobs;
use tokio::sync::watch;

use super::power::PowerState;

pub struct FaultWatcher {
    pub power_state: watch::Receiver<PowerState>,
    pub knobs: watch::Receiver<Knobs>,
}

impl FaultWatcher {
    pub async fn changed(&mut self) {
        // The senders live as long as the node.
        tokio::select! {
            _ = self.power_state.changed() => {}
            _ = self.knobs.changed() => {}
        }
    }
}
