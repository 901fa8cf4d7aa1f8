//! Shared parts of the commands about data: the options of their lists, and the calls of their API.

use clap::value_parser;
use serde::Serialize;
use tonic::{Request, Response, Status};

use super::Context;
use super::alias::DatabaseArg;
use super::exit::{Failure, one_line};
use super::output::{Report, or_dash};
use super::session::Secured;
use super::tso::given_at;
use roost_core::client::data::data_client::DataClient;
use roost_core::client::data::{Cause, Filter};
use roost_core::limits;
use roost_core::state::LOGICAL_BITS;

/// Which rows a list contains.
#[derive(Debug, clap::Args)]
pub struct Selection {
    /// Only those of this collection: its name, alias or id
    #[arg(long)]
    collection: Option<String>,
    #[command(flatten)]
    place: DatabaseArg,
    /// Maximum number of rows
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Continue a list with the value that its last page ended with
    #[arg(long, value_name = "NEXT", allow_hyphen_values = true)]
    after: Option<String>,
}

impl Selection {
    pub fn filter(self, partition: Option<String>, state: Option<String>) -> Filter {
        self.place.warn_if_unused(self.collection.as_deref());
        Filter {
            db_name: self.place.db,
            collection: self.collection.unwrap_or_default(),
            partition: partition.unwrap_or_default(),
            state: state.unwrap_or_default(),
            after: self.after.unwrap_or_default(),
            limit: self.limit,
        }
    }
}

/// Returns a client for the operators' data service.
pub fn client(channel: Secured) -> DataClient<Secured> {
    DataClient::new(channel).max_decoding_message_size(limits::REPLY_BYTES_MAX)
}

/// Makes one call that any node answers.
pub async fn ask<Q, A, F>(
    context: &Context,
    message: Q,
    rpc: impl FnOnce(DataClient<Secured>, Request<Q>) -> F,
) -> Result<A, Failure>
where
    F: Future<Output = Result<Response<A>, Status>>,
{
    let session = context.dialer.any().await?;
    session.of(message, |channel, request| rpc(client(channel), request)).await
}

/// Returns a text, or `None` if it is empty.
pub fn present(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Returns a number, or `None` for 0.
pub fn set<T: Default + PartialEq>(number: T) -> Option<T> {
    Some(number).filter(|number| *number != T::default())
}

/// Formats milliseconds since 1970.
pub fn time(unix_ms: u64) -> String {
    given_at(unix_ms << LOGICAL_BITS)
}

/// Formats milliseconds since 1970, where 0 means never.
pub fn time_or_dash(unix_ms: u64) -> String {
    or_dash(set(unix_ms).map(time))
}

/// Formats a text of the server that may be empty.
pub fn text_or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { one_line(text) }
}

/// Appends how to continue a list that has more rows. `next` is empty at its end.
pub fn continued(table: String, next: &str) -> String {
    if next.is_empty() { table } else { format!("{table}\nmore with --after {next}") }
}

/// Reasons why a segment, index or job is waiting.
#[derive(Debug, Serialize)]
pub struct Causes {
    pub id: i64,
    pub causes: Vec<Cause>,
}

impl Report for Causes {
    fn table(&self) -> String {
        let line = |cause: &Cause| format!("not {}: {}", cause.lacks, one_line(&cause.text));
        self.causes.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}
