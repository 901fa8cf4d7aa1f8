//! Routes for query node balancing and for segment and channel transfers. Milvus' paths call query nodes "batch".

use http::Method;
use roost_state_machine::pb::query::{
    CheckBalanceStatusRequest, CheckBalanceStatusResponse, ResumeBalanceRequest, SuspendBalanceRequest,
    TransferChannelRequest, TransferSegmentRequest,
};
use serde_json::json;

use super::caller::check_status;
use super::{RouteContext, RouteError, RouteResult, status_name};

const CHECK: &str = "/milvus.proto.query.QueryCoord/CheckBalanceStatus";
const SUSPEND: &str = "/milvus.proto.query.QueryCoord/SuspendBalance";
const RESUME: &str = "/milvus.proto.query.QueryCoord/ResumeBalance";
const TRANSFER_SEGMENT: &str = "/milvus.proto.query.QueryCoord/TransferSegment";
const TRANSFER_CHANNEL: &str = "/milvus.proto.query.QueryCoord/TransferChannel";

pub(super) async fn status(ctx: &RouteContext<'_>) -> RouteResult {
    if !ctx.is_put()? {
        return get_status(ctx).await;
    }
    let suspend = ctx.json()?.is_suspend()?;
    set_suspended(ctx, suspend).await
}

pub(super) async fn get_status(ctx: &RouteContext<'_>) -> RouteResult {
    let action = "check balance status";
    let reply: CheckBalanceStatusResponse =
        ctx.caller.call(action, CHECK, &CheckBalanceStatusRequest::default()).await?;
    check_status(action, reply.status.as_ref())?;
    Ok(json!({ "msg": "OK", "status": status_name(!reply.is_active) }))
}

pub(super) async fn set_suspended(ctx: &RouteContext<'_>, suspend: bool) -> RouteResult {
    if suspend {
        ctx.caller.execute("suspend balance", SUSPEND, &SuspendBalanceRequest::default()).await
    } else {
        ctx.caller.execute("resume balance", RESUME, &ResumeBalanceRequest::default()).await
    }
}

/// A transfer of segments or channels away from one node.
struct Transfer {
    source: i64,
    /// `None` lets QueryCoord choose.
    target: Option<i64>,
    copy_mode: bool,
}

impl Transfer {
    fn from_form(ctx: &RouteContext<'_>) -> Result<Self, RouteError> {
        let copy_mode = match ctx.parameter("copy_mode") {
            None | Some("0" | "f" | "F" | "false" | "False" | "FALSE") => false,
            Some("1" | "t" | "T" | "true" | "True" | "TRUE") => true,
            Some(_) => return Err(RouteError::bad_request("Invalid copy_mode parameter, use true or false")),
        };
        let target = ctx.optional_integer("target_node_id")?;
        Ok(Transfer { source: ctx.integer("source_node_id")?, target, copy_mode })
    }

    /// `None` moves all segments.
    async fn move_segment(self, ctx: &RouteContext<'_>, segment: Option<i64>) -> RouteResult {
        let request = TransferSegmentRequest {
            base: None,
            source_node_id: self.source,
            target_node_id: self.target.unwrap_or_default(),
            to_all_nodes: self.target.is_none(),
            segment_id: segment.unwrap_or_default(),
            transfer_all: segment.is_none(),
            copy_mode: self.copy_mode,
        };
        ctx.caller.execute("transfer segment", TRANSFER_SEGMENT, &request).await
    }

    /// An empty name moves all channels.
    async fn move_channel(self, ctx: &RouteContext<'_>, channel: &str) -> RouteResult {
        let request = TransferChannelRequest {
            base: None,
            source_node_id: self.source,
            target_node_id: self.target.unwrap_or_default(),
            to_all_nodes: self.target.is_none(),
            channel_name: channel.to_owned(),
            transfer_all: channel.is_empty(),
            copy_mode: self.copy_mode,
        };
        ctx.caller.execute("transfer channel", TRANSFER_CHANNEL, &request).await
    }
}

pub(super) async fn transfer_segment(ctx: &RouteContext<'_>) -> RouteResult {
    let fields = ctx.json()?;
    let transfer = Transfer {
        source: fields.id("source_node_id")?,
        target: fields.integer("target_node_id")?.filter(|id| *id != 0),
        copy_mode: fields.boolean("copy_mode")?.unwrap_or(false),
    };
    let segment = fields.integer("segment_id")?.filter(|id| *id != 0);
    transfer.move_segment(ctx, segment).await
}

pub(super) async fn transfer_channel(ctx: &RouteContext<'_>) -> RouteResult {
    ctx.require_method(&Method::POST)?;
    let fields = ctx.json()?;
    let transfer = Transfer {
        source: fields.id("source_node_id")?,
        target: fields.integer("target_node_id")?,
        copy_mode: fields.boolean("copy_mode")?.unwrap_or(false),
    };
    let channel = fields.string("channel_name")?.unwrap_or_default();
    transfer.move_channel(ctx, channel).await
}

pub(super) async fn transfer_segment_by_form(ctx: &RouteContext<'_>) -> RouteResult {
    let mut transfer = Transfer::from_form(ctx)?;
    // Only this Milvus route defaults to copying. Roost rejects copies, and must not silently move the segment.
    transfer.copy_mode |= ctx.parameter("copy_mode").is_none();
    let segment = ctx.optional_integer("segment_id")?;
    transfer.move_segment(ctx, segment).await
}

pub(super) async fn transfer_channel_by_form(ctx: &RouteContext<'_>) -> RouteResult {
    let transfer = Transfer::from_form(ctx)?;
    transfer.move_channel(ctx, ctx.parameter("channel_name").unwrap_or_default()).await
}
