//! `roostctl user password --overlap`, `user overlaps` and `user end-overlap`: a change of password during which the
//! previous one works too.

use std::time::Duration;

use roost_state_machine::pb::access::{
    EndOverlapRequest, ListOverlapsRequest, ListOverlapsResponse, Overlap, RotatePasswordRequest,
};

use super::context::Context;
use super::data::format_time;
use super::exit::CtlError;
use super::option;
use super::output::{Report, or_dash, table};

pub const JSON_HELP: &str = "JSON: {\"user\", \"until_ms\": null}";
pub const LIST_JSON: &str = "JSON: {\"overlaps\": [{\"user\", \"until_ms\"}]}";

/// A number without a unit means seconds.
pub fn parse(text: &str) -> Result<Duration, String> {
    option::parse_duration(text, Duration::from_secs(1))
}

pub async fn begin(ctx: &Context, user: String, password_hash: String, overlap: Duration) -> Result<(), CtlError> {
    let overlap_ms = u64::try_from(overlap.as_millis()).unwrap_or(u64::MAX);
    let request = RotatePasswordRequest { user, password_hash, overlap_ms };
    let session = ctx.dialer.with_leader().await?;
    ctx.output.print(&session.call_access(request, async |mut client, req| client.rotate_password(req).await).await?)
}

pub async fn end(ctx: &Context, user: String) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let request = EndOverlapRequest { user };
    ctx.output.print(&session.call_access(request, async |mut client, req| client.end_overlap(req).await).await?)
}

pub async fn list(ctx: &Context) -> Result<(), CtlError> {
    let session = ctx.dialer.any_node().await?;
    let request = ListOverlapsRequest {};
    ctx.output.print(&session.call_access(request, async |mut client, req| client.list_overlaps(req).await).await?)
}

impl Report for Overlap {
    fn table(&self) -> String {
        let user = &self.user;
        match self.until_ms.map(format_time) {
            Some(until) => format!("user {user} has a new password; at Roost's port the old one works until {until}"),
            None => format!("user {user} has one password"),
        }
    }
}

impl Report for ListOverlapsResponse {
    fn table(&self) -> String {
        let row = |overlap: &Overlap| vec![overlap.user.clone(), or_dash(overlap.until_ms.map(format_time))];
        table(&["USER", "OLD_PASSWORD_UNTIL"], self.overlaps.iter().map(row))
    }
}
