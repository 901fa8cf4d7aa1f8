//! The leader task that drops the remaining segments of a partition or vchannel if there were too many for one command.
//! The state lists them, so a new leader continues the task.

use std::sync::Arc;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::LeaderTerm;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::Replica;
use roost_core::state::{Command, SegmentCommand, View};

/// Partitions and vchannels that are read at once.
const PAGE: usize = 64;

/// Drops remaining segments while this node leads.
pub struct Sweeper {
    pub replica: Arc<dyn Replica>,
    pub proposer: Arc<Proposer>,
}

#[tonic::async_trait]
impl Cleanup for Sweeper {
    fn name(&self) -> &'static str {
        "segment sweeper"
    }

    fn proposer(&self) -> &Proposer {
        &self.proposer
    }

    async fn clean(&self, leading: LeaderTerm) -> Result<(), CallError> {
        loop {
            let commands = self.commands()?;
            if commands.is_empty() {
                return Ok(());
            }
            for command in commands {
                self.proposer.propose_internal(leading.term, Command::Segment(command)).await?;
            }
        }
    }
}

impl Sweeper {
    fn commands(&self) -> Result<Vec<SegmentCommand>, CallError> {
        let view = self.replica.view()?;
        let segments = View::new(view.as_ref()).segments();
        let of_partition =
            |(collection_id, partition_id)| SegmentCommand::SweepPartition { collection_id, partition_id };
        let of_channel = |vchannel| SegmentCommand::SweepChannel { vchannel };
        let partitions = segments.partitions_to_sweep(PAGE)?.into_iter().map(of_partition);
        Ok(partitions.chain(segments.channels_to_sweep(PAGE)?.into_iter().map(of_channel)).collect())
    }
}
