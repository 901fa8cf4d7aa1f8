//! The operator's calls that begin a change of the WAL, and show its progress.

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::roost_streaming::{
    ChangeWalRequest, ChangeWalResponse, ChannelWal, DescribeWalResponse, WalChange, WalCheck,
};
use roost_state_machine::pb::store::{self, PChannelState, WalStage};
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::name::truncate;
use roost_state_machine::state::streaming::wal_change::{self, BeginWalCheck, kind_name};

pub(crate) async fn request(
    metastore: &Metastore,
    call: &Call,
    request: &ChangeWalRequest,
) -> Result<ChangeWalResponse, CallError> {
    let unknown =
        || Rejection::invalid(format!("the target is woodpecker, kafka or pulsar, not {}", truncate(&request.kind)));
    let target = wal_change::parse_kind(&request.kind).ok_or_else(unknown)?.into();
    let begin = BeginWalCheck { target, is_dry_run: request.dry_run, accepts_loss: request.accept_loss };
    let begun = metastore.propose(call, begin).await?;
    Ok(ChangeWalResponse { check: begun.number })
}

pub(crate) fn describe(view: &View<'_>) -> Result<DescribeWalResponse, CallError> {
    let meta = view.streaming()?;
    let target = meta.wal_change.as_ref().filter(|change| change.ended_ms == 0).map(|change| change.target);
    let mut channels = Vec::new();
    for row in view.pchannels()? {
        let kind = wal_change::channel_kind(view.as_ref(), &row)?.map(i32::from);
        let stage = if target.is_some() { stage_name(&row, kind == target) } else { "" };
        channels.push(ChannelWal {
            name: row.name,
            kind: kind.map(kind_name).unwrap_or_default(),
            stage: stage.into(),
        });
    }
    let check = meta.wal_check.map(|store::WalCheck { number, target, is_running, error, .. }| WalCheck {
        number,
        target: kind_name(target),
        is_running,
        error,
    });
    let change = meta.wal_change.map(|change| WalChange {
        target: kind_name(change.target),
        former: change.former.into_iter().map(kind_name).collect(),
        started_ms: change.started_ms,
        ended_ms: change.ended_ms,
        obstacle: change.obstacle,
    });
    Ok(DescribeWalResponse { channels, check, change })
}

fn stage_name(row: &store::PChannel, is_in_target: bool) -> &'static str {
    match row.wal_stage() {
        WalStage::Idle if is_in_target => "done",
        WalStage::Idle => "waiting",
        WalStage::Flushing => "flushing",
        WalStage::Draining => "draining",
        WalStage::Closing => "closing",
        WalStage::Opening if row.state() == PChannelState::Assigned => "reading",
        WalStage::Opening => "opening",
    }
}
