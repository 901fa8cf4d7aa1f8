//! Turns applied events into balancer triggers.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_state_machine::state::Event;

use super::ControlLoop;
use crate::balancer::channel_collections::ChannelCollections;
use crate::balancer::metrics::PlanTrigger;

/// How long the balancer batches collection changes before it plans for their vchannels.
const VCHANNELS_DEBOUNCE: Duration = Duration::from_secs(1);

impl ControlLoop<'_> {
    pub(super) fn handle_events(&mut self, events: &[Event]) -> Result<(), CallError> {
        let cause = |event: &Event| match event {
            Event::AssignmentsChanged { needs_balance: true, .. } => Some(PlanTrigger::Channels),
            Event::WorkerChanged { .. } => Some(PlanTrigger::Nodes),
            other => ChannelCollections::is_affected_by(other).then_some(PlanTrigger::VChannels),
        };
        let causes: BTreeSet<PlanTrigger> = events.iter().filter_map(cause).collect();
        if causes.contains(&PlanTrigger::VChannels) {
            let view = self.leader.view()?;
            events.iter().try_for_each(|event| self.collections.apply(&view, event))?;
            // Debounce, because thousands of collections may change at once.
            self.vchannels_due_at.get_or_insert_with(|| Instant::now() + VCHANNELS_DEBOUNCE);
        }
        self.triggers.extend(causes.into_iter().filter(|cause| *cause != PlanTrigger::VChannels));
        Ok(())
    }

    pub(super) async fn load_collections(&mut self) -> Result<(), CallError> {
        self.collections = self.leader.read(ChannelCollections::read).await?;
        self.triggers.insert(PlanTrigger::Begin);
        Ok(())
    }
}
