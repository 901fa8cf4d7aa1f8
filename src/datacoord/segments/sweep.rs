//! The leader task that drops the remaining segments of a partition or vchannel if there were too many for one command.
//! The state lists them, so a new leader continues the work.

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::state::{Command, SegmentCommand};

/// Partitions and vchannels that are read at once.
const PAGE: usize = 64;

/// Drops remaining segments while this node leads.
pub struct Sweeper;

#[tonic::async_trait]
impl Cleanup for Sweeper {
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
                leader.propose(Command::Segment(command)).await?;
            }
        }
    }
}

impl Sweeper {
    fn commands(&self, leader: &Leader) -> Result<Vec<SegmentCommand>, CallError> {
        let view = leader.view()?;
        let segments = view.segments();
        let of_partition =
            |(collection_id, partition_id)| SegmentCommand::SweepPartition { collection_id, partition_id };
        let of_channel = |vchannel| SegmentCommand::SweepChannel { vchannel };
        let partitions = segments.partitions_to_sweep(PAGE)?.into_iter().map(of_partition);
        Ok(partitions.chain(segments.channels_to_sweep(PAGE)?.into_iter().map(of_channel)).collect())
    }
}
