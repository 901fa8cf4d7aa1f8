//! The leader task that drops the remaining segments of a partition or vchannel if there were too many for one command.
//! The pending work is in the state machine, so a new leader resumes it.

use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::leader::cleanup::CleanupTask;
use roost_state_machine::state::SegmentCommand;
use roost_state_machine::state::data::segment::{SweepChannel, SweepPartition};

/// Maximum number of partitions, and of vchannels, per round.
const PAGE_SIZE: usize = 64;

pub struct SegmentSweeper;

#[tonic::async_trait]
impl CleanupTask for SegmentSweeper {
    fn name(&self) -> &'static str {
        "segment sweeper"
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        loop {
            let commands = self.commands(leader)?;
            if commands.is_empty() {
                return Ok(());
            }
            for command in commands {
                leader.propose(command).await?;
            }
        }
    }
}

impl SegmentSweeper {
    fn commands(&self, leader: &Leader) -> Result<Vec<SegmentCommand>, CallError> {
        let view = leader.view()?;
        let segments = view.segments();
        let sweep_partition =
            |(collection_id, partition_id)| SegmentCommand::from(SweepPartition { collection_id, partition_id });
        let sweep_channel = |vchannel| SegmentCommand::from(SweepChannel { vchannel });
        let partitions = segments.partitions_to_sweep(PAGE_SIZE)?.into_iter().map(sweep_partition);
        Ok(partitions.chain(segments.channels_to_sweep(PAGE_SIZE)?.into_iter().map(sweep_channel)).collect())
    }
}
