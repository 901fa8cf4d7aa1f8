//! `roostctl collection create`: a collection and its indexes from a schema file, with the options that override it.

use std::path::PathBuf;

use prost::Message;

use super::Condition;
use crate::exit::Failure;
use crate::schema_file::{self, Declaration};
use crate::{Context, data, property};
use roost_core::client::data::CreateFieldIndexRequest;
use roost_core::pb::catalog::CreateCollectionRequest;
use roost_core::pb::common::{ConsistencyLevel, KeyValuePair};
use roost_core::state::DEFAULT_DATABASE;

#[derive(Debug, clap::Args)]
pub struct CreateArgs {
    pub name: String,
    /// File with the schema as JSON
    #[arg(long, value_name = "FILE")]
    schema: PathBuf,
    /// Number of shards; default: the file's, or 1
    #[arg(long)]
    shards: Option<i32>,
    /// Strong, Session, Bounded or Eventually; default: the file's, or Bounded
    #[arg(long, value_name = "LEVEL", value_parser = consistency)]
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
    condition: Condition,
}

fn consistency(name: &str) -> Result<ConsistencyLevel, String> {
    use ConsistencyLevel::{Bounded, Eventually, Session, Strong};
    let is_meant = |level: &ConsistencyLevel| level.as_str_name().eq_ignore_ascii_case(name.trim());
    let known = [Strong, Session, Bounded, Eventually].into_iter().find(is_meant);
    known.ok_or_else(|| "expected Strong, Session, Bounded or Eventually".to_owned())
}

impl CreateArgs {
    fn request(&self, file: &Declaration) -> CreateCollectionRequest {
        let mut properties = property::pairs(file.properties.clone());
        properties.retain(|pair| self.properties.iter().all(|own| own.key != pair.key));
        properties.extend(self.properties.iter().cloned());
        CreateCollectionRequest {
            db_name: self.db.as_deref().or(file.database.as_deref()).unwrap_or(DEFAULT_DATABASE).to_owned(),
            collection_name: self.name.clone(),
            if_revision: self.condition.if_revision,
            schema: file.schema.encode_to_vec(),
            shards_num: self.shards.or(file.shards).unwrap_or(1),
            consistency_level: self.consistency.or(file.consistency).unwrap_or(ConsistencyLevel::Bounded).into(),
            properties: property::prepared(properties),
            num_partitions: self.partitions.or(file.partitions).unwrap_or(0),
        }
    }
}

pub async fn create(context: &Context, args: &CreateArgs) -> Result<(), Failure> {
    if args.condition.if_revision.is_some_and(|revision| revision != 0) {
        return Err(Failure::Usage("a new collection has no revision yet: --if-revision can only be 0".to_owned()));
    }
    let file = schema_file::read(&args.schema, &args.name)?;
    let request = args.request(&file);
    let db_name = request.db_name.clone();
    let session = context.dialer.with_leader().await?;
    session.catalog(request, async |mut client, it| client.create_collection(it).await).await?;
    for index in file.indexes {
        let field = index.field_name.clone();
        let index = CreateFieldIndexRequest { db_name: db_name.clone(), collection_name: args.name.clone(), ..index };
        session.of(index, async |channel, it| data::client(channel).create_field_index(it).await).await.map_err(
            |why| Failure::Failed(format!("the collection exists, but the index of {field} was not created: {why}")),
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: CreateArgs,
    }

    fn request(options: &str, file: &Declaration) -> (String, i32, ConsistencyLevel, i64, String) {
        let line = format!("create books --schema f {options}");
        let sent = Line::try_parse_from(line.split_whitespace()).unwrap().args.request(file);
        let properties = sent.properties.iter().map(|pair| format!("{}={} ", pair.key, pair.value)).collect();
        (sent.db_name.clone(), sent.shards_num, sent.consistency_level(), sent.num_partitions, properties)
    }

    #[test]
    fn options_override_the_file_and_the_file_the_defaults() {
        use ConsistencyLevel::{Bounded, Session, Strong};
        assert_eq!(request("", &Declaration::default()), ("default".into(), 1, Bounded, 0, String::new()));
        let file = Declaration {
            database: Some("shelf".into()),
            shards: Some(2),
            consistency: Some(Session),
            partitions: Some(8),
            properties: [("a".into(), "1".into()), ("b".into(), "2".into())].into(),
            ..Declaration::default()
        };
        assert_eq!(request("", &file), ("shelf".into(), 2, Session, 8, "a=1 b=2 ".into()));
        let options = "--db d --shards 3 --consistency strong --partitions 4 --property a=9";
        assert_eq!(request(options, &file), ("d".into(), 3, Strong, 4, "b=2 a=9 ".into()));
    }
}
