//! Queries about the kinds of the pchannels' WALs, and about a change of them.

use std::io;

use roost_machine::kv::Read;

use crate::pb::common::WalName;
use crate::pb::msg::MsgPosition;
use crate::pb::roost_streaming::DescribeWalResponse;
use crate::pb::store::{self, WalStage};
use crate::state::cluster::worker;
use crate::state::streaming::broadcast::message::to_pchannel;
use crate::state::streaming::pchannel::{self, RecoveryCheckpoint};
use crate::state::streaming::quarantine;

/// Returns the value of `mq.type` for a `common.WALName`.
pub fn kind_name(kind: i32) -> String {
    WalName::try_from(kind).unwrap_or_default().as_str_name().to_lowercase()
}

/// Parses a value of `mq.type`.
pub fn parse_kind(name: &str) -> Option<WalName> {
    let kinds = [WalName::WoodPecker, WalName::Kafka, WalName::Pulsar, WalName::RocksMq];
    kinds.into_iter().find(|kind| kind.as_str_name().eq_ignore_ascii_case(name))
}

/// Returns the key that overrides `mq.type` in all of Milvus' processes. `root` is Milvus' root path.
pub fn setting_key(root: &str) -> Vec<u8> {
    format!("{root}/config/mqtype").into_bytes()
}

impl store::PChannel {
    pub fn wal_stage(&self) -> WalStage {
        self.wal.map_or(WalStage::Idle, |wal| wal.stage())
    }

    /// Whether only the change of the WAL may append to the channel.
    pub fn is_held(&self) -> bool {
        matches!(self.wal_stage(), WalStage::Draining | WalStage::Closing)
    }

    /// Returns the kind to which a change has switched the channel.
    pub fn switched_kind(&self) -> Option<WalName> {
        WalName::try_from(self.wal?.kind).ok().filter(|kind| *kind != WalName::Unknown)
    }
}

pub(super) fn recovery_checkpoint(read: &dyn Read, pchannel: &str) -> io::Result<RecoveryCheckpoint> {
    let root = worker::root(read)?.unwrap_or_default();
    Ok(pchannel::recovery_checkpoint(read, &root, pchannel)?.unwrap_or_default())
}

/// Returns the kind that the channel's next owner opens, or `None` if that depends on the node's settings.
pub fn channel_kind(read: &dyn Read, row: &store::PChannel) -> io::Result<Option<WalName>> {
    if let Some(kind) = row.switched_kind() {
        return Ok(Some(kind));
    }
    let recorded = recovery_checkpoint(read, &row.name)?.message_id.map(|id| id.wal_name());
    Ok(recorded.filter(|kind| *kind != WalName::Unknown))
}

/// Returns the change, unless it has ended.
pub fn running(read: &dyn Read) -> io::Result<Option<store::WalChange>> {
    Ok(pchannel::streaming_meta(read)?.wal_change.filter(|change| change.ended_ms == 0))
}

/// Whether a change has chosen another kind than this value of `mq.type`, which the cluster has used before.
pub fn is_past(read: &dyn Read, name: &str) -> io::Result<bool> {
    let change = pchannel::streaming_meta(read)?.wal_change.unwrap_or_default();
    Ok(change.former.iter().any(|kind| *kind != change.target && kind_name(*kind) == name))
}

/// Whether a position of this kind lies in a WAL that the vchannel has left.
pub(crate) fn has_left(read: &dyn Read, vchannel: &str, kind: i32) -> io::Result<bool> {
    let switched = pchannel::find(read, to_pchannel(vchannel))?.and_then(|row| row.switched_kind());
    Ok(switched.is_some_and(|switched| i32::from(switched) != kind))
}

/// Whether a delegator may start at this position. It would skip what it has not read of a WAL when that ends. After a
/// restore, only the replay shows whether the WAL has ended already.
pub fn may_watch(read: &dyn Read, vchannel: &str, seek: &MsgPosition) -> io::Result<bool> {
    let Some(row) = pchannel::find(read, to_pchannel(vchannel))? else { return Ok(true) };
    let wal = row.wal.unwrap_or_default();
    let is_current = wal.kind == 0 || (seek.wal_name == wal.kind && seek.timestamp >= wal.since_ts);
    Ok(is_current && !row.is_held() && !quarantine::awaits_replay(read, &[row])?)
}

impl DescribeWalResponse {
    /// Tells the caller of ChangeWal whether its change has ended. `check` is the number that it got. An error says why
    /// the cluster will not reach this kind.
    pub fn has_reached(&self, kind: &str, check: u64) -> Result<bool, String> {
        match self.check.as_ref().filter(|last| check != 0 && last.number == check) {
            Some(last) if last.is_running => return Ok(false),
            Some(last) if !last.error.is_empty() => return Err(last.error.clone()),
            _ => {}
        }
        match self.change.as_ref().filter(|change| change.ended_ms == 0) {
            Some(change) if change.target == kind => Ok(false),
            None if self.channels.iter().all(|channel| channel.kind == kind) => Ok(true),
            _ => Err("a later request has replaced this one: see `roostctl wal status`".to_owned()),
        }
    }
}

/// How an obstacle ends that only an operator's consent removes.
pub const LOSS_ADVICE: &str = "restore a newer backup, or accept their loss with";

impl store::PChannel {
    /// Whether the old cluster has ended this channel's WAL, before a restore whose quarantine ended at `ended_ts`.
    pub fn was_ended_before(&self, ended_ts: u64) -> bool {
        self.wal.is_some_and(|wal| (1..ended_ts).contains(&wal.end_ts))
    }

    /// Whether the old cluster has gone on in another WAL, which no node has replayed since that restore.
    pub(crate) fn has_unreplayed_wal(&self, ended_ts: u64) -> bool {
        let is_opening = self.wal_stage() == WalStage::Opening && self.state() != store::PChannelState::Assigned;
        self.was_ended_before(ended_ts) || (is_opening && self.wal.is_some_and(|wal| wal.since_ts < ended_ts))
    }
}
