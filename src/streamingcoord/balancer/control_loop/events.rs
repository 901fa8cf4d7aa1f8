//! Turns applied events into reasons to plan.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::state::{Event, View};
use roost_raft::apply::AppliedEvents;

use super::LeaderState;
use crate::balancer::channel_collections::ChannelCollections;
use crate::balancer::metrics::Cause;

/// How long the balancer collects changes of collections before it plans for their vchannels.
const BALANCER_VCHANNELS_GATHER: Duration = Duration::from_secs(1);

impl LeaderState<'_> {
    pub(super) async fn handle_events(&mut self, batch: &AppliedEvents<Event>) -> Result<(), CallError> {
        if batch.events.is_empty() {
            // A snapshot has replaced the state.
            return self.read_collections().await;
        }
        let cause = |event: &Event| match event {
            Event::AssignmentsChanged { unsettled: true, .. } => Some(Cause::Channels),
            Event::WorkerChanged { .. } => Some(Cause::Nodes),
            other => ChannelCollections::concerns(other).then_some(Cause::VChannels),
        };
        let causes: BTreeSet<Cause> = batch.events.iter().filter_map(cause).collect();
        if causes.contains(&Cause::VChannels) {
            let view = self.balancer.replica.view()?;
            let view = View::new(view.as_ref());
            batch.events.iter().try_for_each(|event| self.collections.apply(&view, event))?;
            // Thousands of collections may change at once, so their changes are collected.
            self.vchannels_at.get_or_insert_with(|| Instant::now() + BALANCER_VCHANNELS_GATHER);
        }
        self.due.extend(causes.into_iter().filter(|cause| *cause != Cause::VChannels));
        Ok(())
    }

    pub(super) async fn read_collections(&mut self) -> Result<(), CallError> {
        let replica = self.balancer.replica.clone();
        let reading =
            tokio::task::spawn_blocking(move || ChannelCollections::read(&View::new(replica.view()?.as_ref())));
        self.collections = reading.await.map_err(|error| io::Error::other(error.to_string()))??;
        self.due.insert(Cause::Begin);
        Ok(())
    }
}
