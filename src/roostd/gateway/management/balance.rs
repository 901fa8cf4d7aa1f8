//! The balance of query nodes, and moves of their segments and channels. Milvus calls query nodes "batch" here.

use http::Method;
use roost_core::pb::query::{
    CheckBalanceStatusRequest, CheckBalanceStatusResponse, ResumeBalanceRequest, SuspendBalanceRequest,
    TransferChannelRequest, TransferSegmentRequest,
};
use serde_json::json;

use super::caller::checked;
use super::{Answer, Asked, Failure, state};

const CHECK: &str = "/milvus.proto.query.QueryCoord/CheckBalanceStatus";
const SUSPEND: &str = "/milvus.proto.query.QueryCoord/SuspendBalance";
const RESUME: &str = "/milvus.proto.query.QueryCoord/ResumeBalance";
const TRANSFER_SEGMENT: &str = "/milvus.proto.query.QueryCoord/TransferSegment";
const TRANSFER_CHANNEL: &str = "/milvus.proto.query.QueryCoord/TransferChannel";

pub(super) async fn status(asked: &Asked<'_>) -> Answer {
    if !asked.is_change()? {
        return show(asked).await;
    }
    let suspends = asked.json()?.suspends()?;
    set(asked, suspends).await
}

pub(super) async fn show(asked: &Asked<'_>) -> Answer {
    let action = "check balance status";
    let reply: CheckBalanceStatusResponse =
        asked.caller.call(action, CHECK, &CheckBalanceStatusRequest::default()).await?;
    checked(action, reply.status.as_ref())?;
    Ok(json!({ "msg": "OK", "status": state(!reply.is_active) }))
}

pub(super) async fn set(asked: &Asked<'_>, suspends: bool) -> Answer {
    if suspends {
        asked.caller.execute("suspend balance", SUSPEND, &SuspendBalanceRequest::default()).await
    } else {
        asked.caller.execute("resume balance", RESUME, &ResumeBalanceRequest::default()).await
    }
}

/// A move off one node.
struct Transfer {
    source: i64,
    /// `None` lets QueryCoord choose.
    target: Option<i64>,
    copies: bool,
}

impl Transfer {
    fn of_form(asked: &Asked<'_>) -> Result<Self, Failure> {
        let copies = match asked.parameter("copy_mode") {
            None | Some("0" | "f" | "F" | "false" | "False" | "FALSE") => false,
            Some("1" | "t" | "T" | "true" | "True" | "TRUE") => true,
            Some(_) => return Err(Failure::bad_request("Invalid copy_mode parameter, use true or false")),
        };
        let target = asked.optional_integer("target_node_id")?;
        Ok(Transfer { source: asked.integer("source_node_id")?, target, copies })
    }

    /// `None` moves all segments.
    async fn segment(self, asked: &Asked<'_>, segment: Option<i64>) -> Answer {
        let request = TransferSegmentRequest {
            base: None,
            source_node_id: self.source,
            target_node_id: self.target.unwrap_or_default(),
            to_all_nodes: self.target.is_none(),
            segment_id: segment.unwrap_or_default(),
            transfer_all: segment.is_none(),
            copy_mode: self.copies,
        };
        asked.caller.execute("transfer segment", TRANSFER_SEGMENT, &request).await
    }

    /// An empty name moves all channels.
    async fn channel(self, asked: &Asked<'_>, channel: &str) -> Answer {
        let request = TransferChannelRequest {
            base: None,
            source_node_id: self.source,
            target_node_id: self.target.unwrap_or_default(),
            to_all_nodes: self.target.is_none(),
            channel_name: channel.to_owned(),
            transfer_all: channel.is_empty(),
            copy_mode: self.copies,
        };
        asked.caller.execute("transfer channel", TRANSFER_CHANNEL, &request).await
    }
}

pub(super) async fn transfer_segment(asked: &Asked<'_>) -> Answer {
    let fields = asked.json()?;
    let transfer = Transfer {
        source: fields.id("source_node_id")?,
        target: fields.integer("target_node_id")?.filter(|id| *id != 0),
        copies: fields.switch("copy_mode")?.unwrap_or(false),
    };
    let segment = fields.integer("segment_id")?.filter(|id| *id != 0);
    transfer.segment(asked, segment).await
}

pub(super) async fn transfer_channel(asked: &Asked<'_>) -> Answer {
    asked.require(&Method::POST)?;
    let fields = asked.json()?;
    let transfer = Transfer {
        source: fields.id("source_node_id")?,
        target: fields.integer("target_node_id")?,
        copies: fields.switch("copy_mode")?.unwrap_or(false),
    };
    let channel = fields.text("channel_name")?.unwrap_or_default();
    transfer.channel(asked, channel).await
}

pub(super) async fn transfer_segment_by_form(asked: &Asked<'_>) -> Answer {
    let mut transfer = Transfer::of_form(asked)?;
    // Here alone Milvus copies by default. Roost refuses that, and must not move the segment instead.
    transfer.copies |= asked.parameter("copy_mode").is_none();
    let segment = asked.optional_integer("segment_id")?;
    transfer.segment(asked, segment).await
}

pub(super) async fn transfer_channel_by_form(asked: &Asked<'_>) -> Answer {
    let transfer = Transfer::of_form(asked)?;
    transfer.channel(asked, asked.parameter("channel_name").unwrap_or_default()).await
}
