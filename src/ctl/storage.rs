//! `roostctl storage list`: shows the object store usage of each collection.

use clap::{Subcommand, value_parser};
use roost_state_machine::pb::inventory::inventory_client::InventoryClient;
use roost_state_machine::pb::inventory::{CollectionStorage, ListStorageRequest, ListStorageResponse, Order};

use super::context::Context;
use super::data::format_time;
use super::exit::{CtlError, one_line};
use super::option;
use super::output::{Report, or_dash, table};
use super::time::format_span;

const LIST_JSON: &str = "\
JSON: {\"counted_ms\": null while a new leader counts, \"matched\": count, \"total\": {\"collections\", \"rows\",
  \"segments\", \"data_bytes\", \"index_bytes\", \"garbage_bytes\", \"snapshot_bytes\", \"history_bytes\"},
  \"collections\": [{\"database\", \"collection\", \"id\", \"dropped\", \"load_percent\": or null, \"rows\",
  \"segments\", \"data_bytes\", \"index_bytes\", \"garbage_bytes\", \"garbage_due_ms\": or null,
  \"garbage_waits_for\": or null, \"snapshot_bytes\", \"aliases\": [name], \"unloaded_partitions\": count, \"idle\",
  \"kept\": {\"dropped_ms\", \"rows\", \"segments\"} for an undrop, or null, \"history_bytes\", \"window_ms\"}]}
The bytes of snapshots are those of dropped segments and indexes that stay only for them.
The history is the part of the garbage that is kept for `collection restore` and `collection undrop`.";
const HEADER: [&str; 12] = [
    "DATABASE",
    "COLLECTION",
    "LOADED",
    "ROWS",
    "SEGMENTS",
    "DATA",
    "INDEXES",
    "SNAPSHOTS",
    "GARBAGE",
    "HISTORY",
    "WINDOW",
    "DUE",
];

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List collections with the size of their data, indexes and garbage, also dropped ones that still have files
    #[command(after_help = LIST_JSON)]
    List {
        /// Only those of this database
        #[arg(long, value_name = "NAME")]
        db: Option<String>,
        /// Only those with this text in DATABASE.COLLECTION or DATABASE.ALIAS, in any case
        #[arg(long = "match", value_name = "TEXT", allow_hyphen_values = true)]
        text: Option<String>,
        /// The order; the largest come first
        #[arg(long, default_value = "bytes", ignore_case = true)]
        #[arg(value_parser = option::one_of(&["bytes", "name", "rows"]))]
        sort: String,
        /// Skip so many rows
        #[arg(long, value_name = "COUNT", default_value_t = 0)]
        offset: u32,
        /// Maximum number of rows
        #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = value_parser!(u32).range(1..=1000))]
        limit: u32,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    let Command::List { db, text, sort, offset, limit } = command;
    let order = match sort.as_str() {
        "name" => Order::Name,
        "rows" => Order::Rows,
        _ => Order::Bytes,
    };
    let db_name = db.unwrap_or_default();
    let text = text.unwrap_or_default();
    let request = ListStorageRequest { db_name, text, order: order.into(), offset, limit };
    let session = ctx.dialer.with_leader().await?;
    let rpc = session.call(request, async |channel, req| InventoryClient::new(channel).list_storage(req).await);
    ctx.output.print(&rpc.await?)
}

pub fn format_size(bytes: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB", "PiB"].into_iter().zip(1..);
    let scaled = units.map(|(unit, power)| (bytes as f64 / 1024_f64.powi(power), unit));
    let largest = scaled.take_while(|(amount, _)| *amount >= 1.0).last();
    largest.map_or_else(|| format!("{bytes} B"), |(amount, unit)| format!("{amount:.1} {unit}"))
}

fn row(usage: &CollectionStorage) -> Vec<String> {
    let name = one_line(&usage.collection) + if usage.dropped { " (dropped)" } else { "" };
    let extent = if usage.unloaded_partitions > 0 { " (in part)" } else { "" };
    let waits = usage.garbage_waits_for.as_ref().map(|what| format!("waits for {}", one_line(what)));
    vec![
        one_line(&usage.database),
        name,
        or_dash(usage.load_percent.map(|percent| format!("{percent}%{extent}"))),
        usage.kept.map_or(usage.rows.to_string(), |kept| kept.rows.to_string()),
        usage.kept.map_or(usage.segments.to_string(), |kept| kept.segments.to_string()),
        format_size(usage.data_bytes),
        format_size(usage.index_bytes),
        format_size(usage.snapshot_bytes),
        format_size(usage.garbage_bytes),
        format_size(usage.history_bytes),
        format_span(usage.window_ms),
        or_dash(waits.or(usage.garbage_due_ms.map(format_time))),
    ]
}

impl Report for ListStorageResponse {
    fn table(&self) -> String {
        let total = self.total.unwrap_or_default();
        let [data, indexes, garbage] = [total.data_bytes, total.index_bytes, total.garbage_bytes].map(format_size);
        let count = self.collections.len();
        let matched = self.matched;
        let rows = total.rows;
        let mut lines = vec![
            table(&HEADER, self.collections.iter().map(row)),
            format!(
                "{count} of {matched} shown; in all {rows} rows, {data} data, {indexes} indexes, {garbage} garbage"
            ),
        ];
        let size = (total.history_bytes > 0).then(|| format_size(total.history_bytes));
        lines.extend(size.map(|size| format!("{size} of the garbage are history; see `roostctl collection history`")));
        let size = (total.snapshot_bytes > 0).then(|| format_size(total.snapshot_bytes));
        lines.extend(size.map(|size| format!("{size} stay for snapshots; see `roostctl collection-snapshot list`")));
        lines.extend(self.counted_ms.is_none().then(|| "the leader is still counting indexes and garbage".to_owned()));
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_its_largest_unit() {
        assert_eq!([0, 1023, 1536, 5 << 30].map(format_size), ["0 B", "1023 B", "1.5 KiB", "5.0 GiB"]);
    }
}
