//! `roostctl index replace|cancel-replace`: gives a field another index while its collection stays loaded.

use roost_cluster::client::data::{
    CancelIndexReplacementRequest, CreateFieldIndexRequest, DescribeIndexRequest, Index,
};
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::state::catalog::param_key::INDEX_TYPE;

use crate::context::Context;
use crate::data::{call_data, client};
use crate::exit::{CtlError, one_line};
use crate::output::{DoneReport, Report};
use crate::property;
use crate::query::CollectionArg;
use crate::wait::{self, Poll, Progress, WaitArgs};

pub const HELP: &str = "\
The new index is built beside the old one, and takes its name when all query nodes have it. The metric stays.
Repeating the command changes nothing, so it can be used to wait later.

JSON: the new index, as in list. Until it has taken over, \"replaced_id\" is the id of the old one.";
pub const CANCEL_JSON: &str =
    "JSON: {\"kind\": \"replacement\", \"name\", \"done\": \"cancelled\" or \"was not running\"}";

#[derive(Debug, clap::Args)]
pub struct ReplaceArgs {
    #[command(flatten)]
    target: CollectionArg,
    field: String,
    /// The type of the new index, such as HNSW or AUTOINDEX
    #[arg(long = "type", value_name = "TYPE")]
    index_type: String,
    /// A parameter of the type, such as M=16; repeat the option for more
    #[arg(long = "param", value_name = "KEY=VALUE", value_parser = property::parse)]
    params: Vec<KeyValuePair>,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, clap::Args)]
pub struct CancelArgs {
    #[command(flatten)]
    target: CollectionArg,
    /// The field, or the name of the index if the field has several
    field: String,
}

pub async fn run(ctx: &Context, args: ReplaceArgs) -> Result<(), CtlError> {
    let subject = format!("the new index of {} in {}", args.field, args.target.name());
    let mut params = property::to_map(args.params);
    if params.insert(INDEX_TYPE.to_owned(), args.index_type.to_ascii_uppercase()).is_some() {
        return Err(CtlError::Usage(format!("{INDEX_TYPE} is given by --type and by --param")));
    }
    let CollectionArg { collection: collection_name, scope } = args.target;
    let db_name = scope.db;
    let request =
        CreateFieldIndexRequest { db_name, collection_name, field_name: args.field, params, ..Default::default() };
    let session = ctx.dialer.with_leader().await?;
    let mut index = session.call(request, async |channel, req| client(channel).replace_index(req).await).await?;
    if let Some(limit) = args.wait.limit() {
        // Ids outlast a change of either name.
        let collection = index.collection_id.to_string();
        let request = DescribeIndexRequest { db_name: index.database, collection, index: index.id.to_string() };
        let is_successor = index.replaced_id != 0;
        let poll = async || {
            let rpc = call_data(ctx, request.clone(), async |mut data, req| data.describe_index(req).await);
            to_poll(&subject, rpc.await?.index.unwrap_or_default(), is_successor)
        };
        index = wait::until(&subject, limit, poll).await?;
    }
    ctx.output.print(&NewIndex { index, subject })
}

pub async fn cancel(ctx: &Context, args: CancelArgs) -> Result<(), CtlError> {
    let subject = format!("the replacement of index {} in {}", one_line(&args.field), args.target.name());
    let CollectionArg { collection, scope } = args.target;
    let request = CancelIndexReplacementRequest { db_name: scope.db, collection, field: args.field.clone() };
    let session = ctx.dialer.with_leader().await?;
    let rpc = session.call(request, async |channel, req| client(channel).cancel_index_replacement(req).await);
    let done = if rpc.await?.changed { "cancelled" } else { "was not running" };
    ctx.output
        .print(&DoneReport { kind: "replacement", name: &args.field, done }.with_text(format!("{subject} {done}")))
}

/// If the field had the requested index already, no replacement has checked its builds.
fn to_poll(subject: &str, index: Index, was_successor: bool) -> Result<Poll<Index>, CtlError> {
    if index.state == "failed" {
        let advice = if index.replaced_id == 0 { "" } else { ", so cancel it; the old one still serves" };
        return Err(CtlError::Failed(format!("{subject} has failed{advice}: {}", one_line(&index.reason))));
    }
    if index.replaced_id == 0 && (was_successor || index.state == "finished") {
        return Ok(Poll::Done(index));
    }
    Ok(Poll::Pending(progress(&index)))
}

fn progress(index: &Index) -> Progress {
    let (percent, counts) = if index.state == "switching" {
        let percent = index.switched_copies.saturating_mul(100).checked_div(index.copies);
        (percent.map(u64::cast_signed), format!("{} of {} loaded copies", index.switched_copies, index.copies))
    } else {
        let percent = index.indexed_rows.saturating_mul(100).checked_div(index.rows);
        (percent, format!("{} of {} segments", index.indexed_segments, index.segments))
    };
    let detail = if index.reason.is_empty() { counts } else { format!("{counts}; {}", index.reason) };
    Progress { state: index.state.clone(), percent, detail }
}

#[derive(Debug, serde::Serialize)]
struct NewIndex {
    #[serde(flatten)]
    index: Index,
    #[serde(skip)]
    subject: String,
}

impl Report for NewIndex {
    fn table(&self) -> String {
        let is_in_use = self.index.replaced_id == 0 && self.index.state != "failed";
        let status = if is_in_use { "in use".to_owned() } else { progress(&self.index).to_string() };
        one_line(&format!("{} is {}: {status}", self.subject, self.index.r#type))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(state: &str, replaced_id: i64, was_successor: bool) -> String {
        let index = Index { state: state.into(), replaced_id, copies: 4, switched_copies: 1, ..Index::default() };
        match to_poll("it", index, was_successor) {
            Ok(Poll::Done(_)) => "done".to_owned(),
            Ok(Poll::Pending(progress)) => progress.to_string(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_wait_ends_when_the_index_has_taken_over_or_failed() {
        assert_eq!(poll("switching", 7, true), "switching, 25 %, 1 of 4 loaded copies");
        assert_eq!(poll("building", 0, true), "done");
        assert_eq!([poll("building", 0, false), poll("finished", 0, false)], ["building, 0 of 0 segments", "done"]);
        for replaced_id in [0, 7] {
            assert!(poll("failed", replaced_id, true).starts_with("it has failed"));
        }
    }
}
