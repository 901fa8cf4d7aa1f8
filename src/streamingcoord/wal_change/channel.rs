//! The work of each stage of one channel's change.

use std::io;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::common::WalName;
use roost_state_machine::pb::messages::Message;
use roost_state_machine::pb::store::{self, PChannelState, WalStage};
use roost_state_machine::pb::streaming::PChannelInfo;
use roost_state_machine::state::streaming::quarantine::{self, BROKER_RETENTION};
use roost_state_machine::state::streaming::wal_change::{
    self, AdvanceChannelWal, ChannelWalStep, LOSS_ADVICE, kind_name,
};
use roost_state_machine::state::{keyspace, physical_ms};
use tokio::time::{sleep, timeout};

use super::{ChangeContext, Error, messages};

/// Writes wait for the result of each poll.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The longest wait for the flush before the pause. The next attempt waits again.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
/// If the channel is not drained in this time, its writes go on in the old WAL. So calls of 30 s do not fail.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// After this time without an owner, operators are told.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// A node waits up to 3 s for its transactions, its appends and its recovery state each.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Backoff after writes have waited in vain.
const HOLD_RETRY_MIN: Duration = Duration::from_secs(2);
const HOLD_RETRY_MAX: Duration = Duration::from_secs(120);

/// Keeps a channel that cannot be drained from being held most of the time.
#[derive(Default)]
pub(super) struct HoldPacer(Mutex<Option<(Backoff, Instant)>>);

impl HoldPacer {
    fn record(&self, is_drained: bool) {
        let mut last = self.0.lock();
        let mut backoff = last.map_or(Backoff::new(HOLD_RETRY_MIN, HOLD_RETRY_MAX), |(backoff, _)| backoff);
        let next_at = Instant::now() + backoff.next_delay();
        *last = (!is_drained).then_some((backoff, next_at));
    }

    fn is_waiting(&self) -> bool {
        self.0.lock().is_some_and(|(_, next_at)| Instant::now() < next_at)
    }
}

impl ChangeContext<'_> {
    /// Takes the channel from its stage to the end of its change.
    pub(super) async fn change_channel(&self, name: &str) -> Result<(), Error> {
        let row = self.row(name)?;
        if row.wal_stage() == WalStage::Idle {
            if self.holds.is_waiting() {
                return Err(Error::Outdated);
            }
            self.step(&row, ChannelWalStep::Flush).await?;
        }
        loop {
            match self.row(name)?.wal_stage() {
                WalStage::Idle => return Ok(()),
                WalStage::Flushing => self.flush_and_hold(name).await?,
                WalStage::Draining => self.drain_or_release(name).await?,
                WalStage::Closing => self.close_or_reopen(name).await?,
                WalStage::Opening => self.open_and_read(name).await?,
            }
        }
    }

    /// Does all that can fail or take long while the channel still takes writes.
    async fn flush_and_hold(&self, name: &str) -> Result<(), Error> {
        let row = self.row(name)?;
        if !self.is_wanted(&row)? {
            return self.step(&row, ChannelWalStep::Release).await;
        }
        let row = self.wait_until_open(name).await?;
        if row.wal_stage() != WalStage::Flushing || !self.is_wanted(&row)? {
            return Ok(());
        }
        // First, or each attempt would seal the growing segments while a node does not answer.
        self.list_delegators(name).await?;
        let ts = self.append(name, &messages::flush_all(name)).await?;
        self.wait_until_flushed(&row, ts, FLUSH_TIMEOUT).await?;
        self.step(&row, ChannelWalStep::Hold).await
    }

    /// An operator may have chosen another target meanwhile.
    fn is_wanted(&self, row: &store::PChannel) -> io::Result<bool> {
        let view = self.leader.view()?;
        let target = wal_change::running(view.as_ref())?.map(|change| change.target);
        let kind = wal_change::channel_kind(view.as_ref(), row)?.map(i32::from);
        Ok(target == row.wal.map(|wal| wal.target) && target != kind)
    }

    async fn drain_or_release(&self, name: &str) -> Result<(), Error> {
        let too_slow = || Error::Obstacle(format!("it was not drained within {} s", DRAIN_TIMEOUT.as_secs()));
        let result = timeout(DRAIN_TIMEOUT, self.drain(name)).await.unwrap_or_else(|_| Err(too_slow()));
        self.holds.record(result.is_ok());
        let row = self.row(name)?;
        if result.is_err() && row.wal_stage() == WalStage::Draining && row.wal.is_some_and(|wal| wal.end_ts == 0) {
            self.step(&row, ChannelWalStep::Release).await?;
        }
        result
    }

    /// No client appends under this term, so the flush follows all writes in the old WAL.
    async fn drain(&self, name: &str) -> Result<(), Error> {
        let row = self.wait_until_open(name).await?;
        self.prepare_replay(&row).await?;
        let flushed_ts = self.append(name, &messages::flush_all(name)).await?;
        tokio::try_join!(
            self.wait_until_flushed(&row, flushed_ts, DRAIN_TIMEOUT / 2),
            self.drain_delegators(name, flushed_ts)
        )?;
        self.step(&row, ChannelWalStep::Close { flushed_ts }).await
    }

    async fn close_or_reopen(&self, name: &str) -> Result<(), Error> {
        let row = self.wait_until_open(name).await?;
        self.prepare_replay(&row).await?;
        let result = self.close(&row).await;
        if matches!(result, Err(Error::Obstacle(_))) {
            self.step(&row, ChannelWalStep::Reopen).await?;
        }
        result
    }

    async fn close(&self, row: &store::PChannel) -> Result<(), Error> {
        let end = messages::end_of_wal(&row.name, row.wal.unwrap_or_default().target, self.timestamp().await?);
        let end_ts = self.append(&row.name, &end).await?;
        let node = row.node.clone().unwrap_or_default();
        let info = PChannelInfo { name: row.name.clone(), term: row.term, access_mode: row.access_mode };
        let closed = self.changer.nodes.remove(&node, info, CLOSE_TIMEOUT).await;
        closed.map_err(|error| Error::Obstacle(format!("node {} has not closed its WAL: {error}", node.server_id)))?;
        self.step(row, ChannelWalStep::Switch { end_ts }).await.map_err(|error| match error {
            Error::Outdated => Error::Obstacle(format!("node {} has not saved its recovery state", node.server_id)),
            other => other,
        })
    }

    async fn open_and_read(&self, name: &str) -> Result<(), Error> {
        let row = self.wait_until_open(name).await?;
        if row.wal_stage() != WalStage::Opening {
            return Ok(());
        }
        self.read_strongly(&row).await?;
        self.step(&row, ChannelWalStep::Finish).await
    }

    /// The cluster whose backup was restored may have ended the WAL, and gone on in the target. Delegators would then
    /// read today's time ticks, and skip its writes there. Fails if these cannot be found, unless that is accepted.
    async fn prepare_replay(&self, row: &store::PChannel) -> Result<(), Error> {
        if !row.was_ended_before(quarantine::ended_ts(self.leader.view()?.as_ref())?) {
            return Ok(());
        }
        self.stop_all_delegators(&row.name).await?;
        let change = wal_change::running(self.leader.view()?.as_ref())?.unwrap_or_default();
        let Some(loss) = self.possible_loss(row)?.filter(|_| !change.accepts_loss) else { return Ok(()) };
        let kind = kind_name(row.wal.unwrap_or_default().target);
        Err(Error::Obstacle(format!(
            "the restored backup is from before the change to {kind}, {loss} the later writes; {LOSS_ADVICE} \
             `roostctl wal change {}`",
            kind_name(change.target)
        )))
    }

    fn possible_loss(&self, row: &store::PChannel) -> io::Result<Option<&'static str>> {
        let store::ChannelWal { target, end_ts, .. } = row.wal.unwrap_or_default();
        if target != i32::from(WalName::WoodPecker) {
            let age = Duration::from_millis(self.leader.now_ms().saturating_sub(physical_ms(end_ts)));
            return Ok((age > BROKER_RETENTION).then_some("which is so long ago that the broker may have deleted"));
        }
        let view = self.leader.view()?;
        for prefix in quarantine::woodpecker_prefixes(view.as_ref())? {
            if keyspace::get(view.as_ref(), format!("{prefix}logs/{}", row.name).as_bytes())?.is_some() {
                return Ok(None);
            }
        }
        Ok(Some("and lacks the keys that find"))
    }

    fn row(&self, name: &str) -> io::Result<store::PChannel> {
        Ok(self.leader.view()?.pchannel(name)?.unwrap_or_default())
    }

    pub(super) fn check_term(&self, row: &store::PChannel) -> Result<(), Error> {
        let current = self.row(&row.name)?;
        let is_same = current.term == row.term && current.state() == PChannelState::Assigned;
        if is_same { Ok(()) } else { Err(Error::Outdated) }
    }

    async fn step(&self, row: &store::PChannel, step: ChannelWalStep) -> Result<(), Error> {
        let command = AdvanceChannelWal { pchannel: row.name.clone(), term: row.term, step };
        if !self.leader.propose(command).await?.changed {
            return Err(Error::Outdated);
        }
        tracing::info!(pchannel = row.name, term = row.term, ?step, "the change of a channel's WAL has advanced");
        Ok(())
    }

    async fn wait_until_open(&self, name: &str) -> Result<store::PChannel, Error> {
        let deadline = Instant::now() + OPEN_TIMEOUT;
        loop {
            let row = self.row(name)?;
            let owner = row.node.as_ref().map_or(0, |node| node.server_id);
            if row.state() == PChannelState::Assigned
                && self.streaming_nodes()?.iter().any(|(node, _)| node.id == owner)
            {
                return Ok(row);
            }
            if Instant::now() >= deadline {
                let kind = wal_change::channel_kind(self.leader.view()?.as_ref(), &row)?.unwrap_or_default();
                let kind = kind_name(kind.into());
                return Err(Error::Obstacle(format!("no streaming node has opened it in {kind}; see their logs")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes one attempt, and returns the message's time tick.
    async fn append(&self, name: &str, message: &Message) -> Result<u64, Error> {
        let result = self.appender.append(name, message, Instant::now()).await;
        Ok(result.map_err(|error| Error::Obstacle(format!("its WAL takes no message: {error}")))?.timetick)
    }

    async fn wait_until_flushed(&self, row: &store::PChannel, ts: u64, limit: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + limit;
        let vchannels = wal_change::unflushed_vchannels(self.leader.view()?.as_ref(), &row.name, ts)?;
        let mut rest = vchannels.as_slice();
        while let Some((vchannel, others)) = rest.split_first() {
            self.check_term(row)?;
            if wal_change::is_flushed(self.leader.view()?.as_ref(), vchannel, ts)? {
                rest = others;
            } else if Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            } else {
                return Err(Error::Obstacle(format!("its node has not saved the writes of vchannel {vchannel}")));
            }
        }
        Ok(())
    }
}
