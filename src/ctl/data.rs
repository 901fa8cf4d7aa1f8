//! Shared code for the DataCoord commands (segments, indexes, jobs): list options, API calls and formatting.

use clap::value_parser;
use roost_cluster::client::data::data_client::DataClient;
use roost_cluster::client::data::{Cause, Filter};
use roost_state_machine::limits;
use roost_state_machine::state::LOGICAL_BITS;
use serde::Serialize;
use tonic::{Request, Response, Status};

use super::alias::DatabaseArg;
use super::context::Context;
use super::exit::{CtlError, one_line};
use super::output::{Report, or_dash};
use super::session::AuthChannel;
use super::tso::format_ts;

/// Which rows a list contains.
#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// Only those of this collection: its name, alias or id
    #[arg(long)]
    collection: Option<String>,
    #[command(flatten)]
    scope: DatabaseArg,
    /// Maximum number of rows
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Continue a list with the value that its last page ended with
    #[arg(long, value_name = "NEXT", allow_hyphen_values = true)]
    after: Option<String>,
}

impl ListArgs {
    pub fn into_filter(self, partition: Option<String>, state: Option<String>) -> Filter {
        self.scope.warn_if_unused(self.collection.as_deref());
        Filter {
            db_name: self.scope.db,
            collection: self.collection.unwrap_or_default(),
            partition: partition.unwrap_or_default(),
            state: state.unwrap_or_default(),
            after: self.after.unwrap_or_default(),
            limit: self.limit,
        }
    }
}

pub fn client(channel: AuthChannel) -> DataClient<AuthChannel> {
    DataClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX)
}

/// Calls the data admin service on any reachable node.
pub async fn call_data<Q, A, F>(
    ctx: &Context,
    message: Q,
    rpc: impl FnOnce(DataClient<AuthChannel>, Request<Q>) -> F,
) -> Result<A, CtlError>
where
    F: Future<Output = Result<Response<A>, Status>>,
{
    let session = ctx.dialer.any_node().await?;
    session.call(message, |channel, request| rpc(client(channel), request)).await
}

pub fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

pub fn non_zero<T: Default + PartialEq>(number: T) -> Option<T> {
    Some(number).filter(|number| *number != T::default())
}

/// Formats milliseconds since 1970.
pub fn format_time(unix_ms: u64) -> String {
    format_ts(unix_ms << LOGICAL_BITS)
}

/// Formats milliseconds since 1970, where 0 means never.
pub fn time_or_dash(unix_ms: u64) -> String {
    or_dash(non_zero(unix_ms).map(format_time))
}

/// Formats a string from the server as one line, or as a dash if it is empty.
pub fn text_or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { one_line(text) }
}

/// Appends a hint on how to fetch the next page. `next` is empty on the last page.
pub fn with_page_hint(table: String, next: &str) -> String {
    if next.is_empty() { table } else { format!("{table}\nmore with --after {next}") }
}

/// The reasons why a segment has not reached a state yet. `Cause::lacks` names the state, such as "indexed".
#[derive(Debug, Serialize)]
pub struct WaitCauses {
    pub id: i64,
    pub causes: Vec<Cause>,
}

impl Report for WaitCauses {
    fn table(&self) -> String {
        let line = |cause: &Cause| format!("not {}: {}", cause.lacks, one_line(&cause.text));
        self.causes.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}
