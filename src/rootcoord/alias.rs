//! Alias RPCs (create, alter, drop, describe, list), served to both clients and proxies.

use roost_cluster::call_error::CallError;
use roost_cluster::lookup::require_database;
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::schema;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::milvus::{
    AlterAliasRequest, CreateAliasRequest, DescribeAliasRequest, DescribeAliasResponse, DropAliasRequest,
    ListAliasesRequest, ListAliasesResponse,
};
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::alias::{AlterAlias, CreateAlias, DropAlias};

use super::catalog::Catalog;

impl Catalog {
    /// Must run on the leader. Creating an alias that the collection already has is a success.
    pub async fn create_alias(&self, request: &CallContext<CreateAliasRequest>) -> Result<(), CallError> {
        let CreateAliasRequest { db_name, collection_name, alias, .. } = &request.message;
        let alias = alias.trim().to_owned();
        let collection = collection_name.trim().to_owned();
        schema::check_alias(&alias)?;
        self.check_new_name("alias", &alias)?;
        let command = CreateAlias { database: request.database(db_name).to_owned(), alias, collection };
        self.metastore.propose(&request.call, command).await.map(drop)
    }

    /// Must run on the leader. The alias must exist.
    pub async fn alter_alias(&self, request: &CallContext<AlterAliasRequest>) -> Result<(), CallError> {
        let AlterAliasRequest { db_name, collection_name, alias, .. } = &request.message;
        let alias = alias.trim().to_owned();
        let collection = collection_name.trim().to_owned();
        schema::check_alias(&alias)?;
        let command = AlterAlias { database: request.database(db_name).to_owned(), alias, collection };
        let result = self.metastore.propose(&request.call, command).await;
        result.map(drop).map_err(|error| error.map(strip_database))
    }

    /// Must run on the leader. Dropping a missing alias is a success, but the database must exist.
    pub async fn drop_alias(&self, request: &CallContext<DropAliasRequest>) -> Result<(), CallError> {
        let DropAliasRequest { db_name, alias, .. } = &request.message;
        let database = request.database(db_name);
        let alias = alias.trim();
        if schema::check_alias(alias).is_err() {
            return self.require_database(&request.call, database).await;
        }
        let command = DropAlias { database: database.to_owned(), alias: alias.to_owned() };
        self.metastore.propose(&request.call, command).await.map(drop)
    }

    pub async fn describe_alias(
        &self,
        request: &CallContext<DescribeAliasRequest>,
    ) -> Result<DescribeAliasResponse, CallError> {
        let DescribeAliasRequest { db_name, alias, .. } = &request.message;
        let view = self.metastore.view(&request.call).await?;
        let database = require_database(&view, request.database(db_name))?;
        let target = match view.alias(database.id, alias)? {
            Some(id) => view.collection_by_id(id)?,
            None => None,
        };
        let db_name = database.name;
        let alias = alias.clone();
        match target {
            Some(row) => {
                let status = Some(common::Status::default());
                Ok(DescribeAliasResponse { status, db_name, alias, collection: row.name })
            }
            None => Err(Rejection::AliasNotFound { database: db_name, alias }.into()),
        }
    }

    /// Lists the aliases of one collection or of a whole database. The collection name must not itself be an alias.
    pub async fn list_aliases(
        &self,
        request: &CallContext<ListAliasesRequest>,
    ) -> Result<ListAliasesResponse, CallError> {
        let ListAliasesRequest { db_name, collection_name, .. } = &request.message;
        let database = request.database(db_name).to_owned();
        let collection_name = collection_name.clone();
        let read = move |view: &View<'_>| {
            let aliases = if collection_name.is_empty() {
                all_aliases(view, &database)?
            } else {
                collection_aliases(view, &database, &collection_name)?
            };
            let status = Some(common::Status::default());
            Ok(ListAliasesResponse { status, db_name: database, collection_name, aliases })
        };
        self.metastore.list(&request.call, read).await
    }
}

fn all_aliases(view: &View<'_>, database: &str) -> Result<Vec<String>, CallError> {
    let database = require_database(view, database)?;
    Ok(view.aliases(database.id, None, usize::MAX)?.into_iter().map(|(name, _)| name).collect())
}

fn collection_aliases(view: &View<'_>, database: &str, collection: &str) -> Result<Vec<String>, CallError> {
    let row = view.collection(require_database(view, database)?.id, collection)?;
    let not_found = || Rejection::NamedCollectionNotFound { collection: collection.to_owned() };
    let row = row.filter(|row| row.name == collection).ok_or_else(not_found)?;
    Ok(view.aliases_of(&row)?)
}

/// AlterAlias names only the collection in its error, as in Milvus.
fn strip_database(error: Rejection) -> Rejection {
    match error {
        Rejection::CollectionNotFound { collection, .. } => Rejection::NamedCollectionNotFound { collection },
        other => other,
    }
}
