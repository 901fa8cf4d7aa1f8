//! `roostctl index create`: creates an index, and can wait until the flushed segments have it.

use roost_cluster::client::data::{CreateFieldIndexRequest, DescribeIndexRequest, DescribeIndexResponse};
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::state::catalog::param_key::{INDEX_TYPE, METRIC_TYPE};

use crate::context::Context;
use crate::data::{call_data, client};
use crate::exit::{CtlError, one_line};
use crate::output::DoneReport;
use crate::property;
use crate::query::CollectionArg;
use crate::wait::{self, Poll, Progress, WaitArgs};

pub const HELP: &str = "\
With --wait, it is done when every flushed segment has the index.

JSON: {\"kind\": \"index\", \"name\", \"done\": \"created\", or \"built\" with --wait}";

#[derive(Debug, clap::Args)]
pub struct CreateIndexArgs {
    #[command(flatten)]
    target: CollectionArg,
    field: String,
    /// Such as HNSW or INVERTED; default: AUTOINDEX
    #[arg(long = "type", value_name = "TYPE")]
    index_type: Option<String>,
    /// The metric of a vector index, such as L2 or COSINE
    #[arg(long)]
    metric: Option<String>,
    /// A parameter of the type, such as M=16; repeat the option for more
    #[arg(long = "param", value_name = "KEY=VALUE", value_parser = property::parse)]
    params: Vec<KeyValuePair>,
    /// Name of the index; default: that of the field
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

impl CreateIndexArgs {
    fn to_request(&self) -> Result<CreateFieldIndexRequest, CtlError> {
        let mut params = property::to_map(self.params.clone());
        for (key, value) in [(INDEX_TYPE, &self.index_type), (METRIC_TYPE, &self.metric)] {
            if let Some(value) = value
                && params.insert(key.to_owned(), value.to_ascii_uppercase()).is_some()
            {
                return Err(CtlError::Usage(format!("{key} is given by its own option and by --param")));
            }
        }
        Ok(CreateFieldIndexRequest {
            db_name: self.target.scope.db.clone(),
            collection_name: self.target.collection.clone(),
            field_name: self.field.clone(),
            index_name: self.name.as_ref().unwrap_or(&self.field).trim().to_owned(),
            params,
        })
    }
}

pub async fn run(ctx: &Context, args: CreateIndexArgs) -> Result<(), CtlError> {
    let request = args.to_request()?;
    let name = request.index_name.clone();
    let subject = format!("index {name} of {}", args.target.name());
    let session = ctx.dialer.with_leader().await?;
    session.call(request, async |channel, req| client(channel).create_field_index(req).await).await?;
    let mut done = "created";
    if let Some(limit) = args.wait.limit() {
        let CollectionArg { collection, scope } = args.target;
        let request = DescribeIndexRequest { db_name: scope.db, collection, index: name.clone() };
        let poll = async || {
            let rpc = call_data(ctx, request.clone(), async |mut data, req| data.describe_index(req).await);
            to_poll(&subject, rpc.await?)
        };
        wait::until(&subject, limit, poll).await?;
        done = "built";
    }
    ctx.output.print(&DoneReport { kind: "index", name: &name, done }.with_text(format!("{subject} {done}")))
}

fn to_poll(subject: &str, response: DescribeIndexResponse) -> Result<Poll<()>, CtlError> {
    let index = response.index.unwrap_or_default();
    match index.state.as_str() {
        "finished" => Ok(Poll::Done(())),
        "failed" => Err(CtlError::Failed(format!("{subject} has failed: {}", one_line(&index.reason)))),
        _ => {
            let cause = response.causes.first().map(|cause| format!("; {}", cause.text)).unwrap_or_default();
            let detail = format!("{} of {} segments{cause}", index.indexed_segments, index.segments);
            let percent = index.indexed_rows.saturating_mul(100).checked_div(index.rows);
            Ok(Poll::Pending(Progress { state: index.state, percent, detail }))
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_cluster::client::data::Index;

    use super::*;

    #[test]
    fn a_failed_build_ends_the_wait_with_its_reason() {
        let index = Index { state: "failed".into(), reason: "no memory".into(), ..Index::default() };
        let response = DescribeIndexResponse { index: Some(index), ..Default::default() };
        assert_eq!(to_poll("index i", response).err().unwrap().to_string(), "index i has failed: no memory");
    }
}
