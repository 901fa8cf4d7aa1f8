//! Database RPCs, served to both clients and Milvus components.

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::change_barrier::BarrierScope;
use roost_cluster::lookup::{all_databases, require_database};
use roost_cluster::rpc::handler::CallContext;
use roost_milvus::schema;
use roost_querycoord::configure_loads;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{self, KeyValuePair};
use roost_state_machine::pb::internal::{BackupEzkRequest, BackupEzkResponse};
use roost_state_machine::pb::milvus::{
    CreateDatabaseRequest, DropDatabaseRequest, ListDatabasesRequest, ListDatabasesResponse,
};
use roost_state_machine::pb::store;
use roost_state_machine::state::{self, AlterDatabase, CreateDatabase, DropDatabase, LoadSettings};

use super::catalog::Catalog;

impl Catalog {
    /// Must run on the leader. The name must not exist.
    pub async fn create_database(&self, request: &CallContext<CreateDatabaseRequest>) -> Result<(), CallError> {
        let CreateDatabaseRequest { db_name, properties, .. } = &request.message;
        schema::check_database(db_name)?;
        self.check_new_name("database", db_name)?;
        let command = CreateDatabase {
            name: db_name.clone(),
            properties: schema::new_database_properties(properties, self.dialect()?)?,
            ts: self.metastore.timestamp(&request.call).await?,
            limits: state::DdlLimits::from(&self.metastore.config().limits),
        };
        self.metastore.propose(&request.call, command).await.map(drop)
    }

    /// Must run on the leader. The database must be empty. Dropping a missing database is a success.
    pub async fn drop_database(&self, request: &CallContext<DropDatabaseRequest>) -> Result<(), CallError> {
        let name = &request.message.db_name;
        schema::check_database(name)?;
        match self.metastore.propose(&request.call, DropDatabase { name: name.clone() }).await {
            Err(CallError::Committed(Rejection::DatabaseNotFound { .. })) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Must run on the leader. Sets or deletes database properties. New load settings also apply to loaded collections.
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
        let affects_loads = LoadSettings::has_any_key(&set);
        let command = AlterDatabase { name: name.to_owned(), set, delete: delete.to_vec() };
        let altered = self.metastore.commit(call, command).await.map_err(|error| {
            error.map(|error| match error {
                Rejection::DatabaseNotFound { .. } => error.context("failed to get database by name"),
                other => other,
            })
        })?;
        if affects_loads {
            self.reconfigure_loads(call, altered.database_id).await?;
        }
        self.metastore.wait_until_usable(call, &BarrierScope::ProxyCaches).await
    }

    async fn reconfigure_loads(&self, call: &Call, database_id: i64) -> Result<(), CallError> {
        let ids =
            self.metastore.list(call, move |view| Ok(view.collection_ids(database_id, None, usize::MAX)?)).await?;
        configure_loads(&self.metastore, call, ids, None).await
    }

    /// Returns all databases, ordered by name.
    pub async fn list_databases(
        &self,
        request: &CallContext<ListDatabasesRequest>,
    ) -> Result<ListDatabasesResponse, CallError> {
        let rows = self.metastore.list(&request.call, all_databases).await?;
        let status = Some(common::Status::default());
        let mut list = ListDatabasesResponse { status, ..ListDatabasesResponse::default() };
        for store::Database { id, name, created_ts, .. } in rows {
            list.db_names.push(name);
            list.created_timestamp.push(created_ts);
            list.db_ids.push(id);
        }
        Ok(list)
    }

    /// Backs up an encryption zone key. Always fails, as Milvus does when no cipher plugin is installed.
    pub async fn backup_ezk(&self, request: &CallContext<BackupEzkRequest>) -> Result<BackupEzkResponse, CallError> {
        self.require_database(&request.call, request.database(&request.message.db_name)).await?;
        Err(Rejection::NotSupported { detail: "cipher plugin is missing".to_owned() }.into())
    }

    pub async fn describe_database(&self, call: &Call, name: &str) -> Result<store::Database, CallError> {
        let view = self.metastore.view(call).await?;
        require_database(&view, name)
    }
}
