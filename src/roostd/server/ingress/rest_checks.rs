//! Authorizes each REST request like the gRPC call that needs the same rights. A proxy's own checks are not enough: it
//! omits some, takes a global privilege on one collection for one on all, and quotes a schema before it checks.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, header};
use prost::Message;
use roost_cluster::call::Call;
use roost_milvus::access::binlog_import::ImportSource;
use roost_milvus::access::guard::{Caller, no_rule};
use roost_milvus::access::rest_routes::RestRoute;
use roost_milvus::access::{AccessGuard, AccessRequest, AccessRule, AccessRules};
use roost_milvus::schema::embedded_json;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::milvus;
use roost_state_machine::pb::milvus::alter_collection_schema_request::action::Op;
use roost_state_machine::pb::milvus::alter_collection_schema_request::{Action, AddRequest};
use roost_state_machine::state::access::ANY;
use roost_state_machine::state::catalog::name::database_or_default;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tonic::Status;

use super::rest_names::RestNames;

const SERVICE: &str = "/milvus.proto.milvus.MilvusService";
/// Names the database in REST v2 if the body does not.
const DATABASE_HEADER: &str = "db-name";
/// The routes whose parameters are in the URL.
const QUERY_ROUTES: [&str; 2] = ["vector/collections", "vector/collections/describe"];
/// These have no gRPC method. They need more than the right to see their job.
const IMPORT_CHANGES: [&str; 2] = ["jobs/import/commit", "jobs/import/abort"];
/// Reading a larger body would delay the other calls of its thread.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// One request with its authenticated caller.
pub(super) struct RestCheck<'a> {
    pub guard: &'a AccessGuard,
    pub rules: &'a AccessRules,
    pub caller: &'a Caller,
    pub call: &'a Call,
}

impl RestCheck<'_> {
    /// Returns the body for the proxy, if the caller may make the request. Adapts the headers to it.
    pub(super) async fn authorize(&self, route: RestRoute, parts: &mut Parts, body: Bytes) -> Result<Bytes, Status> {
        let names = read_names(route, parts, body.clone()).await?;
        let connection = connection_database(route, &names, &mut parts.headers)?;
        parts.extensions.insert(KnownDatabase(connection.clone()));
        let source = names.get("sourceDbName");
        let database = match route.method {
            "RestoreSnapshot" if !source.is_empty() => source.as_str(),
            // These routes answer for all databases.
            "GetMetrics" => ANY,
            _ => connection.as_str(),
        };
        // Milvus 3.0 adds a field by this method, whose rule accepts the privileges of both.
        let method = if route.method == "AddCollectionField" { "AlterCollectionSchema" } else { route.method };
        let rule = self.rules.get(&format!("{SERVICE}/{method}")).ok_or_else(no_rule)?;
        let stricter = IMPORT_CHANGES.contains(&route.name).then(|| rule.demanding(&["Import"]));
        let message = grpc_request(route, rule, &names, &connection)?;
        let rule = stricter.as_ref().unwrap_or(rule);
        let access = AccessRequest { rule, message: &message, database, connection_database: &connection };
        self.guard.authorize(self.caller, self.call, access).await?;
        if route.method == "CreateCollection" {
            self.guard.require_no_collection_limit(self.caller)?;
        }
        if route.method != "Import" {
            return Ok(body);
        }
        let body = self.authorize_import(ImportBody::parse(&body)?).await?;
        parts.headers.insert(header::CONTENT_LENGTH, body.len().into());
        Ok(body.into())
    }

    /// Returns the body as it was understood here, with the proof of this check.
    async fn authorize_import(&self, mut body: ImportBody) -> Result<String, Status> {
        let files: Vec<Vec<String>> = body.get("files")?;
        let mut options: Map<String, Value> = body.get("options")?;
        let pair = |(key, value): (&String, &Value)| KeyValuePair {
            key: key.clone(),
            value: value.as_str().unwrap_or_default().to_owned(),
        };
        let pairs = Vec::from_iter(options.iter().map(pair));
        let source = ImportSource { paths: files.iter().flatten().map(String::as_str).collect(), options: &pairs };
        if let Some(KeyValuePair { key, value }) = self.guard.authorize_import(self.caller, self.call, &source).await? {
            options.insert(key, value.into());
            body.0.retain(|key, _| !key.eq_ignore_ascii_case("options"));
            body.0.insert("options".to_owned(), options.into());
        }
        Ok(Value::Object(body.0).to_string())
    }
}

/// Spares an authorized request a second reading.
#[derive(Clone)]
struct KnownDatabase(String);

/// Returns the database of a request. Without its whole `body`, only a header can tell.
pub(super) async fn database(parts: &Parts, body: Option<Bytes>) -> Option<String> {
    if let Some(KnownDatabase(name)) = parts.extensions.get() {
        return Some(name.clone());
    }
    let Some(body) = body else {
        return Some(database_or_default(parts.headers.get(DATABASE_HEADER)?.to_str().ok()?).to_owned());
    };
    let route = RestRoute::find(parts.uri.path())?;
    connection_database(route, &read_names(route, parts, body).await.ok()?, &mut parts.headers.clone()).ok()
}

async fn read_names(route: RestRoute, parts: &Parts, body: Bytes) -> Result<RestNames, Status> {
    if QUERY_ROUTES.contains(&route.name) {
        return RestNames::from_query(&parts.uri).map_err(invalid);
    }
    let is_small = body.len() <= INLINE_BYTES_MAX;
    let read = move || serde_json::from_slice::<RestNames>(&body).map_err(invalid);
    if is_small { read() } else { tokio::task::spawn_blocking(read).await.map_err(invalid)? }
}

/// Returns the database that the proxy will use where the request names no other.
fn connection_database(route: RestRoute, names: &RestNames, headers: &mut HeaderMap) -> Result<String, Status> {
    let named = names.get("dbName");
    if route.is_v1() {
        return Ok(database_or_default(&named).to_owned());
    }
    // For some routes a proxy reads only the header, so both must agree.
    if !named.is_empty() {
        headers.insert(DATABASE_HEADER, named.parse().map_err(invalid)?);
    }
    let name = headers.get(DATABASE_HEADER).map_or(Ok(""), HeaderValue::to_str).map_err(invalid)?;
    Ok(database_or_default(name).to_owned())
}

/// Returns the fields of the route's gRPC request that its rule reads, except for the database.
fn grpc_request(route: RestRoute, rule: &AccessRule, names: &RestNames, connection: &str) -> Result<Vec<u8>, Status> {
    let object = |key: &str| rule.request_on(&names.get(key));
    let job = || names.get("jobId").parse::<i64>().map_err(|_| invalid("jobId is missing, or is no number"));
    let collection_name = names.get("collectionName");
    Ok(match route.method {
        "DescribeAlias" | "DropAlias" => object("aliasName"),
        "AlterAlias" => {
            let alias = names.get("aliasName");
            milvus::AlterAliasRequest { collection_name, alias, ..Default::default() }.encode_to_vec()
        }
        "AddCollectionField" => {
            let action = Some(Action { op: Some(Op::AddRequest(AddRequest::default())) });
            milvus::AlterCollectionSchemaRequest { collection_name, action, ..Default::default() }.encode_to_vec()
        }
        "RenameCollection" => milvus::RenameCollectionRequest {
            old_name: collection_name,
            new_name: names.get("newCollectionName"),
            new_db_name: names.get("newDbName"),
            ..Default::default()
        }
        .encode_to_vec(),
        "RestoreSnapshot" => {
            let collection_name = names.get("sourceCollectionName");
            let target = names.get("targetDbName");
            let target_db_name = if target.is_empty() { connection.to_owned() } else { target };
            milvus::RestoreSnapshotRequest { collection_name, target_db_name, ..Default::default() }.encode_to_vec()
        }
        "UpdateCredential" => object("userName"),
        "SelectUser" => {
            let user = Some(milvus::UserEntity { name: names.get("userName") });
            milvus::SelectUserRequest { user, ..Default::default() }.encode_to_vec()
        }
        "SelectGrant" => {
            let role = Some(milvus::RoleEntity { name: names.get("roleName"), ..Default::default() });
            let entity = Some(milvus::GrantEntity { role, ..Default::default() });
            milvus::SelectGrantRequest { entity, ..Default::default() }.encode_to_vec()
        }
        "GetImportState" => milvus::GetImportStateRequest { task: job()? }.encode_to_vec(),
        "GetCompactionState" => milvus::GetCompactionStateRequest { compaction_id: job()? }.encode_to_vec(),
        "GetRestoreSnapshotState" => {
            milvus::GetRestoreSnapshotStateRequest { job_id: job()?, ..Default::default() }.encode_to_vec()
        }
        _ => object("collectionName"),
    })
}

/// The body of a new import, in which no two keys are the same to Go.
struct ImportBody(Map<String, Value>);

impl ImportBody {
    fn parse(bytes: &[u8]) -> Result<Self, Status> {
        let fields: Map<String, Value> = embedded_json::parse(bytes).map_err(invalid)?;
        let names = BTreeSet::from_iter(fields.keys().map(|key| key.to_ascii_lowercase()));
        if names.len() < fields.len() {
            return Err(invalid("its keys must differ in more than their case"));
        }
        Ok(ImportBody(fields))
    }

    /// A missing field and `null` give the default.
    fn get<T: DeserializeOwned + Default>(&self, name: &str) -> Result<T, Status> {
        let field = self.0.iter().find(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_null());
        field.map_or(Ok(T::default()), |(key, value)| {
            T::deserialize(value).map_err(|error| invalid(format!("{key}: {error}")))
        })
    }
}

fn invalid(reason: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("cannot read the request: {reason}"))
}
