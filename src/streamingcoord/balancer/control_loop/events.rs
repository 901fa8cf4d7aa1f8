//! Turns applied events into reasons to plan.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::state::Event;

use super::LeaderState;
use crate::balancer::channel_collections::ChannelCollections;
use crate::balancer::metrics::Cause;

/// How long the balancer collects changes of collections before it plans for their vchannels.
const BALANCER_VCHANNELS_GATHER: Duration = Duration::from_secs(1);

impl LeaderState<'_> {
    pub(super) fn handle_events(&mut self, events: &[Event]) -> Result<(), CallError> {
        let cause = |event: &Event| match event {
            Event::AssignmentsChanged { unsettled: true, .. } => Some(Cause::Channels),
            Event::WorkerChanged { .. } => Some(Cause::Nodes),
            other => ChannelCollections::concerns(other).then_some(Cause::VChannels),
        };
        let causes: BTreeSet<Cause> = events.iter().filter_map(cause).collect();
        if causes.contains(&Cause::VChannels) {
            let view = self.leader.view()?;
            events.iter().try_for_each(|event| self.collections.apply(&view, event))?;
            // Thousands of collections may change at once, so their changes are collected.
            self.vchannels_at.get_or_insert_with(|| Instant::now() + BALANCER_VCHANNELS_GATHER);
        }
        self.due.extend(causes.into_iter().filter(|cause| *cause != Cause::VChannels));
        Ok(())
    }

    pub(super) async fn read_collections(&mut self) -> Result<(), CallError> {
        self.collections = self.leader.read(ChannelCollections::read).await?;
        self.due.insert(Cause::Begin);
        Ok(())
    }
}
