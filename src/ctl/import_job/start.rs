//! `roostctl import-job start`: begins a bulk import. It builds the request as a Milvus proxy does, and so needs none.

use std::collections::BTreeMap;

use roost_cluster::rpc::idempotency::IMPORT_OPTION;
use roost_milvus::access::binlog_import::{BACKUP, L0_IMPORT};
use roost_state_machine::error::Cause;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::internal::{ImportFile, ImportRequestInternal};
use roost_state_machine::pb::milvus::DescribeCollectionRequest;
use roost_state_machine::state::catalog::name::QualifiedName;
use roost_state_machine::state::catalog::system_field::FIRST_USER_ID;
use serde::Serialize;

use crate::context::Context;
use crate::exit::{CtlError, one_line};
use crate::output::Report;
use crate::partition::{self, Partition};
use crate::query::CollectionArg;
use crate::wait::WaitArgs;
use crate::{config, property};

pub const HELP: &str = "\
Each file has whole rows, as .json, .jsonl, .ndjson, .csv or .parquet. The .npy files of one directory are the
columns of the same rows.

JSON: {\"id\", \"database\", \"collection\"}, and with --wait as for show";

const ROW_EXTENSIONS: [&str; 5] = [".json", ".jsonl", ".ndjson", ".csv", ".parquet"];
const COLUMN_EXTENSION: &str = ".npy";

#[derive(Debug, clap::Args)]
pub struct StartImportArgs {
    #[command(flatten)]
    target: CollectionArg,
    /// The keys of the files in the cluster's bucket, or their paths in a local store
    #[arg(value_name = "FILE", required = true)]
    files: Vec<String>,
    /// Default: the default partition, or those of the partition key
    #[arg(long, value_name = "NAME")]
    partition: Option<String>,
    /// An option of Milvus' imports, such as sep, nullkey or auto_commit; repeat the option for more
    #[arg(long = "option", value_name = "KEY=VALUE", value_parser = parse_option)]
    options: Vec<KeyValuePair>,
    /// A repeated command with the same text gets the first one's job, and imports nothing again
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    idempotency_key: Option<String>,
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Keeps the value as it is, because a separator may be a tab.
fn parse_option(text: &str) -> Result<KeyValuePair, String> {
    let key = property::parse(text)?.key;
    if [BACKUP, L0_IMPORT].contains(&key.as_str()) {
        return Err("only milvus-backup imports the files of a backup".to_owned());
    }
    Ok(KeyValuePair { key, value: text.split_once('=').unwrap_or_default().1.to_owned() })
}

#[derive(Debug, Serialize)]
pub struct StartedImport {
    pub id: i64,
    database: String,
    collection: String,
}

impl Report for StartedImport {
    fn table(&self) -> String {
        let id = self.id;
        let collection = QualifiedName::new(&self.database, &self.collection);
        format!("import {id} into {collection} has begun; see `roostctl import-job wait {id}`")
    }
}

pub async fn start(ctx: &Context, args: &StartImportArgs) -> Result<StartedImport, CtlError> {
    let files = group_files(&args.files)?;
    let database = args.target.scope.db.clone();
    let collection_name = args.target.collection.clone();
    let request = DescribeCollectionRequest { db_name: database.clone(), collection_name, ..Default::default() };
    let session = ctx.dialer.with_leader().await?;
    let described = session.call_root(request, async |mut client, req| client.describe_collection(req).await).await?;
    let mut schema = described.schema.unwrap_or_default();
    schema.fields.retain(|field| field.field_id >= FIRST_USER_ID);
    let has_partition_key = schema.fields.iter().any(|field| field.is_partition_key);
    let collection = schema.name.clone();
    let key = args.idempotency_key.clone().map(|value| KeyValuePair { key: IMPORT_OPTION.to_owned(), value });
    let request = ImportRequestInternal {
        collection_id: described.collection_id,
        collection_name: collection.clone(),
        partition_i_ds: choose_partitions(ctx, args, has_partition_key).await?,
        channel_names: described.virtual_channel_names,
        schema: Some(schema),
        files,
        options: key.into_iter().chain(args.options.iter().cloned()).collect(),
        ..Default::default()
    };
    let mut client = DataCoordClient::new(session.channel.clone());
    let job = session.await_status(client.import_v2(session.request(request))).await?.job_id;
    let id = job.parse().map_err(|_| CtlError::Failed(format!("{}: the job has no id", session.node)))?;
    Ok(StartedImport { id, database, collection })
}

/// Returns the units that data nodes read: a file with rows, or the files with the columns of the same rows.
fn group_files(paths: &[String]) -> Result<Vec<ImportFile>, CtlError> {
    let mut rows = Vec::new();
    let mut columns = BTreeMap::<&str, Vec<String>>::new();
    for path in paths {
        if path.ends_with(COLUMN_EXTENSION) {
            columns.entry(path.rsplit_once('/').unwrap_or_default().0).or_default().push(path.clone());
        } else if ROW_EXTENSIONS.iter().any(|extension| path.ends_with(extension)) {
            rows.push(vec![path.clone()]);
        } else {
            let known = ROW_EXTENSIONS.join(", ");
            return Err(CtlError::Usage(format!("{} does not end with {known} or {COLUMN_EXTENSION}", one_line(path))));
        }
    }
    Ok(rows.into_iter().chain(columns.into_values()).map(|paths| ImportFile { id: 0, paths }).collect())
}

async fn choose_partitions(ctx: &Context, args: &StartImportArgs, has_key: bool) -> Result<Vec<i64>, CtlError> {
    let target = &args.target;
    let all = partition::fetch_all(ctx, target.scope.db.clone(), target.collection.clone()).await?;
    let name = match (&args.partition, has_key) {
        (None, true) => return Ok(in_key_order(all)),
        (Some(_), true) => {
            let text = format!("collection {} has a partition key, which chooses the partitions", target.name());
            return Err(CtlError::Rejected(Cause::InvalidArgument, text));
        }
        (Some(name), false) => name.clone(),
        (None, false) => config::get_value(ctx, "milvus.default_partition_name").await?,
    };
    let missing = || CtlError::not_found(format!("collection {} has no partition {name}", target.name()));
    Ok(vec![all.iter().find(|partition| partition.name == name).ok_or_else(missing)?.id])
}

/// A data node takes the hash of a row's key as a position in this list, and proxies as the number in the name.
fn in_key_order(mut partitions: Vec<Partition>) -> Vec<i64> {
    partitions.sort_by_key(|partition| partition.name.rsplit('_').next().and_then(|last| last.parse::<u32>().ok()));
    partitions.into_iter().map(|partition| partition.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_columns_of_one_directory_are_one_unit() {
        let paths = ["a/id.npy", "b/id.npy", "a/1.json", "a/vector.npy", "a/2.json"].map(str::to_owned);
        let units: Vec<String> = group_files(&paths).unwrap().iter().map(|file| file.paths.join("+")).collect();
        assert_eq!(units, ["a/1.json", "a/2.json", "a/id.npy+a/vector.npy", "b/id.npy"]);
        assert_eq!(group_files(&["a/".to_owned()]).unwrap_err().exit_code(), 2);
    }

    #[test]
    fn the_partitions_of_a_key_are_ordered_by_their_numbers() {
        let partition = |(name, id): (&str, i64)| Partition { name: name.to_owned(), id, created_timestamp: 0 };
        let partitions = [("_default_10", 1), ("_default_2", 2), ("_default_0", 3)].map(partition);
        assert_eq!(in_key_order(partitions.into()), [3, 2, 1]);
    }

    #[test]
    fn an_option_keeps_its_whitespace_and_cannot_name_a_backup() {
        assert_eq!(parse_option("sep=\t").unwrap().value, "\t");
        assert!(parse_option("backup=true").is_err());
    }
}
