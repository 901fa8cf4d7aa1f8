//! The calls for databases, for clients and for Milvus' processes.

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::change_barrier::Change;
use roost_core::cluster::lookup::{all_databases, existing};
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::pb::common::{self, KeyValuePair};
use roost_core::pb::internal::{BackupEzkRequest, BackupEzkResponse};
use roost_core::pb::milvus::{CreateDatabaseRequest, DropDatabaseRequest, ListDatabasesRequest, ListDatabasesResponse};
use roost_core::pb::store;
use roost_core::rpc::handler::CallContext;
use roost_core::schema;
use roost_core::state::{self, AlterDatabase, Command, CreateDatabase, DropDatabase, LoadSettings, Reply};
use roost_querycoord::configure_loads;

use super::catalog::Catalog;

impl Catalog {
    /// Must run on the leader. The name must not exist.
    pub async fn create_database(&self, asked: &CallContext<CreateDatabaseRequest>) -> Result<(), CallError> {
        let CreateDatabaseRequest { db_name, properties, .. } = &asked.message;
        schema::database_name(db_name)?;
        self.check_new_name("database", db_name)?;
        let command = CreateDatabase {
            name: db_name.clone(),
            properties: schema::new_database_properties(properties, self.dialect()?)?,
            ts: self.metastore.timestamp(&asked.call).await?,
            limits: state::Limits::from(&self.metastore.config().limits),
        };
        let done = reply!(Reply::DatabaseCreated { .. } => ());
        self.metastore.propose(&asked.call, Command::CreateDatabase(command), done).await
    }

    /// Must run on the leader. The database must be empty. Dropping a missing database is a success.
    pub async fn drop_database(&self, asked: &CallContext<DropDatabaseRequest>) -> Result<(), CallError> {
        let name = &asked.message.db_name;
        schema::database_name(name)?;
        let done = reply!(Reply::DatabaseDropped { .. } => ());
        let command = Command::DropDatabase(DropDatabase { name: name.clone() });
        match self.metastore.propose(&asked.call, command, done).await {
            Err(CallError::Committed(Rejection::DatabaseNotFound { .. })) => Ok(()),
            done => done,
        }
    }

    /// Must run on the leader. Sets or deletes properties of a database. Loaded collections follow new settings.
    pub async fn alter_database(
        &self,
        call: &Call,
        name: &str,
        set: &[KeyValuePair],
        delete: &[String],
    ) -> Result<(), CallError> {
        if name.is_empty() {
            return Err(Rejection::invalid("alter database failed, database name does not exists").into());
        }
        let set = schema::altered_database_properties(set, delete, self.dialect()?)?;
        let changes_loads = LoadSettings::are_in(&set);
        let command = Command::AlterDatabase(AlterDatabase { name: name.to_owned(), set, delete: delete.to_vec() });
        let altered = self
            .metastore
            .commit(call, command, reply!(Reply::DatabaseAltered { database_id, .. } => database_id))
            .await;
        let database_id = altered.map_err(|error| {
            error.map(|refusal| match refusal {
                Rejection::DatabaseNotFound { .. } => refusal.within("failed to get database by name"),
                other => other,
            })
        })?;
        if changes_loads {
            self.configure_loads_of(call, database_id).await?;
        }
        self.metastore.wait_until_usable(call, &Change::Cached).await
    }

    async fn configure_loads_of(&self, call: &Call, database_id: i64) -> Result<(), CallError> {
        let ids =
            self.metastore.list(call, move |view| Ok(view.collection_ids(database_id, None, usize::MAX)?)).await?;
        match configure_loads(&self.metastore, call, ids, None).await {
            // Until the last member is upgraded, properties apply only to later loads.
            Err(CallError::Rejected(Rejection::NotSupported { .. })) => Ok(()),
            done => done,
        }
    }

    /// Returns all databases, ordered by name.
    pub async fn list_databases(
        &self,
        asked: &CallContext<ListDatabasesRequest>,
    ) -> Result<ListDatabasesResponse, CallError> {
        let rows = self.metastore.list(&asked.call, all_databases).await?;
        let status = Some(common::Status::default());
        let mut list = ListDatabasesResponse { status, ..ListDatabasesResponse::default() };
        for store::Database { id, name, created_ts, .. } in rows {
            list.db_names.push(name);
            list.created_timestamp.push(created_ts);
            list.db_ids.push(id);
        }
        Ok(list)
    }

    /// Returns the error that Milvus returns without a plugin for encryption.
    pub async fn encryption_key(&self, asked: &CallContext<BackupEzkRequest>) -> Result<BackupEzkResponse, CallError> {
        self.require_database(&asked.call, asked.database(&asked.message.db_name)).await?;
        Err(Rejection::NotSupported { detail: "cipher plugin is missing".to_owned() }.into())
    }

    /// Returns a database, which must exist.
    pub async fn describe_database(&self, call: &Call, name: &str) -> Result<store::Database, CallError> {
        let view = self.metastore.view(call).await?;
        existing(&view, name)
    }
}
