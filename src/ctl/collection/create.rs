//! `roostctl collection create`: creates a collection and its indexes from a schema file. Options override the file.

use std::path::PathBuf;

use prost::Message;
use roost_cluster::client::data::CreateFieldIndexRequest;
use roost_state_machine::pb::catalog::CreateCollectionRequest;
use roost_state_machine::pb::common::{ConsistencyLevel, KeyValuePair};
use roost_state_machine::state::DEFAULT_DATABASE;

use super::RevisionArg;
use crate::context::Context;
use crate::exit::CtlError;
use crate::schema_file::{self, CollectionSpec};
use crate::{data, property};

#[derive(Debug, clap::Args)]
pub struct CreateCollectionArgs {
    pub name: String,
    /// File with the schema as JSON
    #[arg(long, value_name = "FILE")]
    schema: PathBuf,
    /// Number of shards; default: the file's, or 1
    #[arg(long)]
    shards: Option<i32>,
    /// Strong, Session, Bounded or Eventually; default: the file's, or Bounded
    #[arg(long, value_name = "LEVEL", value_parser = parse_consistency)]
    consistency: Option<ConsistencyLevel>,
    /// Number of partitions for a partition key; default: the file's; 0: the default number
    #[arg(long, value_name = "COUNT")]
    partitions: Option<i64>,
    /// An initial property; repeat the option for more
    #[arg(long = "property", value_name = "KEY=VALUE", value_parser = property::parse)]
    properties: Vec<KeyValuePair>,
    /// The database of the collection; default: the file's dbName, or `default`
    #[arg(long, value_name = "DATABASE")]
    db: Option<String>,
    #[command(flatten)]
    condition: RevisionArg,
}

fn parse_consistency(name: &str) -> Result<ConsistencyLevel, String> {
    use ConsistencyLevel::{Bounded, Eventually, Session, Strong};
    let matches_name = |level: &ConsistencyLevel| level.as_str_name().eq_ignore_ascii_case(name.trim());
    let level = [Strong, Session, Bounded, Eventually].into_iter().find(matches_name);
    level.ok_or_else(|| "expected Strong, Session, Bounded or Eventually".to_owned())
}

impl CreateCollectionArgs {
    fn to_request(&self, file: &CollectionSpec) -> CreateCollectionRequest {
        let mut properties = property::to_pairs(file.properties.clone());
        properties.retain(|pair| self.properties.iter().all(|arg| arg.key != pair.key));
        properties.extend(self.properties.iter().cloned());
        CreateCollectionRequest {
            db_name: self.db.as_deref().or(file.database.as_deref()).unwrap_or(DEFAULT_DATABASE).to_owned(),
            collection_name: self.name.clone(),
            if_revision: self.condition.if_revision,
            schema: file.schema.encode_to_vec(),
            shards_num: self.shards.or(file.shards).unwrap_or(1),
            consistency_level: self.consistency.or(file.consistency).unwrap_or(ConsistencyLevel::Bounded).into(),
            properties: property::normalize(properties),
            num_partitions: self.partitions.or(file.partitions).unwrap_or(0),
        }
    }
}

/// Returns the name of the database.
pub async fn create(ctx: &Context, args: &CreateCollectionArgs) -> Result<String, CtlError> {
    if args.condition.if_revision.is_some_and(|revision| revision != 0) {
        return Err(CtlError::Usage("a new collection has no revision yet: --if-revision can only be 0".to_owned()));
    }
    let file = schema_file::read(&args.schema, &args.name)?;
    let request = args.to_request(&file);
    let db_name = request.db_name.clone();
    let session = ctx.dialer.with_leader().await?;
    session.call_catalog(request, async |mut client, req| client.create_collection(req).await).await?;
    for index in file.indexes {
        let field = index.field_name.clone();
        let index = CreateFieldIndexRequest { db_name: db_name.clone(), collection_name: args.name.clone(), ..index };
        session.call(index, async |channel, req| data::client(channel).create_field_index(req).await).await.map_err(
            |error| {
                error.reword(|text| format!("the collection exists, but the index of {field} was not created: {text}"))
            },
        )?;
    }
    Ok(db_name)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        args: CreateCollectionArgs,
    }

    fn request(options: &str, file: &CollectionSpec) -> (String, i32, ConsistencyLevel, i64, String) {
        let line = format!("create books --schema f {options}");
        let sent = TestCli::try_parse_from(line.split_whitespace()).unwrap().args.to_request(file);
        let properties = sent.properties.iter().map(|pair| format!("{}={} ", pair.key, pair.value)).collect();
        (sent.db_name.clone(), sent.shards_num, sent.consistency_level(), sent.num_partitions, properties)
    }

    #[test]
    fn options_override_the_file_and_the_file_the_defaults() {
        use ConsistencyLevel::{Bounded, Session, Strong};
        assert_eq!(request("", &CollectionSpec::default()), ("default".into(), 1, Bounded, 0, String::new()));
        let file = CollectionSpec {
            database: Some("shelf".into()),
            shards: Some(2),
            consistency: Some(Session),
            partitions: Some(8),
            properties: [("a".into(), "1".into()), ("b".into(), "2".into())].into(),
            ..CollectionSpec::default()
        };
        assert_eq!(request("", &file), ("shelf".into(), 2, Session, 8, "a=1 b=2 ".into()));
        let options = "--db d --shards 3 --consistency strong --partitions 4 --property a=9";
        assert_eq!(request(options, &file), ("d".into(), 3, Strong, 4, "b=2 a=9 ".into()));
    }
}
