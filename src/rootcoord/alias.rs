//! The calls for aliases, for clients and for proxies.

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::lookup::existing;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::pb::common;
use roost_core::pb::milvus::{
    AlterAliasRequest, CreateAliasRequest, DescribeAliasRequest, DescribeAliasResponse, DropAliasRequest,
    ListAliasesRequest, ListAliasesResponse,
};
use roost_core::rpc::handler::CallContext;
use roost_core::state::{AliasCommand, Command, Reply, View};
use roost_core::{limits, schema};

use super::catalog::Catalog;

impl Catalog {
    /// Must run on the leader. Creating an alias that the collection already has is a success.
    pub async fn create_alias(&self, asked: &CallContext<CreateAliasRequest>) -> Result<(), CallError> {
        let CreateAliasRequest { db_name, collection_name, alias, .. } = &asked.message;
        let (alias, collection) = (alias.trim().to_owned(), collection_name.trim().to_owned());
        schema::alias_name(&alias)?;
        self.check_new_name("alias", &alias)?;
        let command = AliasCommand::Create { database: asked.database(db_name).to_owned(), alias, collection };
        let done = reply!(Reply::AliasSet { .. } => ());
        self.metastore.propose(&asked.call, Command::Alias(command), done).await
    }

    /// Must run on the leader. The alias must exist.
    pub async fn alter_alias(&self, asked: &CallContext<AlterAliasRequest>) -> Result<(), CallError> {
        let AlterAliasRequest { db_name, collection_name, alias, .. } = &asked.message;
        let (alias, collection) = (alias.trim().to_owned(), collection_name.trim().to_owned());
        schema::alias_name(&alias)?;
        let command = AliasCommand::Alter { database: asked.database(db_name).to_owned(), alias, collection };
        let done = reply!(Reply::AliasSet { .. } => ());
        let changed = self.metastore.propose(&asked.call, Command::Alias(command), done).await;
        changed.map_err(|error| error.map(without_database))
    }

    /// Must run on the leader. Dropping a missing alias is a success, but the database must exist.
    pub async fn drop_alias(&self, asked: &CallContext<DropAliasRequest>) -> Result<(), CallError> {
        let DropAliasRequest { db_name, alias, .. } = &asked.message;
        let (database, alias) = (asked.database(db_name), alias.trim());
        if schema::alias_name(alias).is_err() {
            return self.require_database(&asked.call, database).await;
        }
        let command = AliasCommand::Drop { database: database.to_owned(), alias: alias.to_owned() };
        let done = reply!(Reply::AliasDropped { .. } => ());
        self.metastore.propose(&asked.call, Command::Alias(command), done).await
    }

    /// Returns the collection of an alias.
    pub async fn describe_alias(
        &self,
        asked: &CallContext<DescribeAliasRequest>,
    ) -> Result<DescribeAliasResponse, CallError> {
        let DescribeAliasRequest { db_name, alias, .. } = &asked.message;
        let view = self.metastore.view(&asked.call).await?;
        let database = existing(&view, asked.database(db_name))?;
        let target = match view.alias(database.id, alias)? {
            Some(id) => view.collection_by_id(id)?,
            None => None,
        };
        let (db_name, alias) = (database.name, alias.clone());
        match target {
            Some(row) => {
                let status = Some(common::Status::default());
                Ok(DescribeAliasResponse { status, db_name, alias, collection: row.name })
            }
            None => Err(Rejection::AliasNotFound { database: db_name, alias }.into()),
        }
    }

    /// Returns the aliases of a collection, which must be named by its own name, or of a whole database.
    pub async fn list_aliases(
        &self,
        asked: &CallContext<ListAliasesRequest>,
    ) -> Result<ListAliasesResponse, CallError> {
        let ListAliasesRequest { db_name, collection_name, .. } = &asked.message;
        let (database, collection_name) = (asked.database(db_name).to_owned(), collection_name.clone());
        let read = move |view: &View<'_>| {
            let aliases = match collection_name.is_empty() {
                true => all_aliases(view, &database)?,
                false => aliases_of(view, &database, &collection_name)?,
            };
            let status = Some(common::Status::default());
            Ok(ListAliasesResponse { status, db_name: database, collection_name, aliases })
        };
        self.metastore.list(&asked.call, read).await
    }
}

fn all_aliases(view: &View<'_>, database: &str) -> Result<Vec<String>, CallError> {
    let database = existing(view, database)?;
    let mut all: Vec<String> = Vec::new();
    loop {
        let page = view.aliases(database.id, all.last().map(String::as_str), limits::LIST_PAGE)?;
        if page.is_empty() {
            return Ok(all);
        }
        all.extend(page.into_iter().map(|(name, _)| name));
    }
}

fn aliases_of(view: &View<'_>, database: &str, collection: &str) -> Result<Vec<String>, CallError> {
    let row = view.collection(existing(view, database)?.id, collection)?;
    let missing = || Rejection::NamedCollectionNotFound { collection: collection.to_owned() };
    let row = row.filter(|row| row.name == collection).ok_or_else(missing)?;
    Ok(view.aliases_of(&row)?)
}

/// AlterAlias names only the collection in its error, as in Milvus.
fn without_database(refusal: Rejection) -> Rejection {
    match refusal {
        Rejection::CollectionNotFound { collection, .. } => Rejection::NamedCollectionNotFound { collection },
        other => other,
    }
}
