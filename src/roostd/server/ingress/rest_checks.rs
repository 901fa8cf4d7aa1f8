//! Authorizes the REST requests for which a proxy checks no privilege, or too little. Each is checked like the gRPC
//! call that needs the same rights. The proxy gets the body as it was understood here, because Go's JSON decoder reads
//! repeated keys, and keys in another case, differently.

use std::collections::BTreeSet;

use axum::extract::Query;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Uri, header};
use prost::Message;
use roost_core::access::binlog_import::ImportSource;
use roost_core::access::guard::{Caller, no_rule};
use roost_core::access::{AccessGuard, AccessRequest, AccessRules};
use roost_core::cluster::call::Call;
use roost_core::pb::common::KeyValuePair;
use roost_core::pb::milvus;
use roost_core::schema::embedded_json;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tonic::Status;

const PATH_PREFIX: &str = "/v2/vectordb/";
/// The only route of REST v1 that shows a collection without a privilege. Its parameters are in the URL.
pub(super) const V1_DESCRIBE: &str = "/v1/vector/collections/describe";
const SERVICE: &str = "/milvus.proto.milvus.MilvusService";
/// Names the database if the body does not.
const DATABASE_HEADER: &str = "db-name";

/// What a route's request concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckedRoute {
    Existence,
    Description,
    Aliases,
    Statistics,
    Analyzer,
    NewImport,
    Imports,
    ImportJob,
    /// The proxy checks the job's collection in whichever database the caller names.
    ImportJobChange,
    CompactionJob,
    RestoreJob,
    /// The proxy answers for any segment or collection.
    Cluster,
}

/// One request with its authenticated caller.
pub(super) struct RestCheck<'a> {
    pub guard: &'a AccessGuard,
    pub rules: &'a AccessRules,
    pub caller: &'a Caller,
    pub call: &'a Call,
}

impl CheckedRoute {
    /// Returns `None` for a route that the proxy checks well enough.
    pub(super) fn of(path: &str) -> Option<Self> {
        Some(match path.strip_prefix(PATH_PREFIX)? {
            "collections/has" => Self::Existence,
            "collections/describe" | "indexes/list" | "indexes/describe" => Self::Description,
            "aliases/list" => Self::Aliases,
            "partitions/get_stats" => Self::Statistics,
            "common/run_analyzer" => Self::Analyzer,
            "jobs/import/create" => Self::NewImport,
            "jobs/import/describe" | "jobs/import/get_progress" => Self::ImportJob,
            "jobs/import/commit" | "jobs/import/abort" => Self::ImportJobChange,
            "jobs/import/list" => Self::Imports,
            "collections/get_compaction_state" => Self::CompactionJob,
            "jobs/snapshot/describe" => Self::RestoreJob,
            "segments/describe" | "quotacenter/describe" => Self::Cluster,
            _ => return None,
        })
    }

    /// Returns the gRPC method with the same rule, and its request.
    fn as_grpc(self, body: &RestBody, db_name: String) -> Result<(&'static str, Vec<u8>), Status> {
        let collection_name = body.get("collectionName")?;
        macro_rules! naming {
            ($request:ty) => {{
                let mut request = <$request>::default();
                request.db_name = db_name;
                request.collection_name = collection_name;
                request.encode_to_vec()
            }};
        }
        Ok(match self {
            Self::Existence => ("HasCollection", naming!(milvus::HasCollectionRequest)),
            Self::Description => ("GetReplicas", naming!(milvus::GetReplicasRequest)),
            Self::Aliases => ("ListAliases", naming!(milvus::ListAliasesRequest)),
            Self::Statistics => ("GetPartitionStatistics", naming!(milvus::GetPartitionStatisticsRequest)),
            Self::Analyzer => ("RunAnalyzer", naming!(milvus::RunAnalyzerRequest)),
            Self::NewImport => ("Import", naming!(milvus::ImportRequest)),
            Self::Imports => ("ListImportTasks", naming!(milvus::ListImportTasksRequest)),
            Self::ImportJob | Self::ImportJobChange => {
                ("GetImportState", milvus::GetImportStateRequest { task: body.job()? }.encode_to_vec())
            }
            Self::CompactionJob => {
                ("GetCompactionState", milvus::GetCompactionStateRequest { compaction_id: body.job()? }.encode_to_vec())
            }
            Self::RestoreJob => {
                let request = milvus::GetRestoreSnapshotStateRequest { job_id: body.job()?, ..Default::default() };
                ("GetRestoreSnapshotState", request.encode_to_vec())
            }
            Self::Cluster => ("GetMetrics", Vec::new()),
        })
    }
}

impl RestCheck<'_> {
    /// Returns the body for the proxy, if the caller may make the request. Adapts `headers` to it.
    pub(super) async fn authorize(
        &self,
        route: CheckedRoute,
        headers: &mut HeaderMap,
        body: &[u8],
    ) -> Result<Bytes, Status> {
        let mut body = RestBody::parse(body)?;
        // For some routes a proxy reads only the header, so both must agree.
        let in_body: String = body.get("dbName")?;
        if !in_body.is_empty() {
            headers.insert(DATABASE_HEADER, in_body.parse().map_err(invalid)?);
        }
        let database = headers.get(DATABASE_HEADER).map_or(Ok(""), HeaderValue::to_str).map_err(invalid)?.to_owned();
        self.authorize_as_grpc(route, &body, database).await?;
        if route == CheckedRoute::NewImport {
            self.authorize_import(&mut body).await?;
        }
        let body = Value::Object(body.0).to_string();
        headers.insert(header::CONTENT_LENGTH, body.len().into());
        Ok(body.into())
    }

    /// Authorizes a request for [`V1_DESCRIBE`].
    pub(super) async fn authorize_v1_describe(&self, uri: &Uri) -> Result<(), Status> {
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri).map_err(invalid)?;
        // As in a proxy, the first of repeated parameters counts.
        let first = |name: &str| pairs.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone());
        let name = Value::from(first("collectionName").unwrap_or_default());
        let body = RestBody(Map::from_iter([("collectionName".to_owned(), name)]));
        self.authorize_as_grpc(CheckedRoute::Description, &body, first("dbName").unwrap_or_default()).await
    }

    async fn authorize_as_grpc(&self, route: CheckedRoute, body: &RestBody, database: String) -> Result<(), Status> {
        let (method, message) = route.as_grpc(body, database)?;
        let rule = self.rules.get(&format!("{SERVICE}/{method}")).ok_or_else(no_rule)?;
        let stricter = (route == CheckedRoute::ImportJobChange).then(|| rule.demanding(&["Import"]));
        // A proxy ignores gRPC's header for the database here.
        let no_headers = HeaderMap::new();
        let access = AccessRequest::new(stricter.as_ref().unwrap_or(rule), &message, &no_headers).map_err(invalid)?;
        self.guard.authorize(self.caller, self.call, access).await
    }

    async fn authorize_import(&self, body: &mut RestBody) -> Result<(), Status> {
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
        Ok(())
    }
}

/// A JSON object in which no two keys are the same to Go.
struct RestBody(Map<String, Value>);

impl RestBody {
    fn parse(bytes: &[u8]) -> Result<Self, Status> {
        let fields: Map<String, Value> = embedded_json::parse(bytes).map_err(invalid)?;
        // Go takes some other letters for ASCII ones.
        let names = BTreeSet::from_iter(fields.keys().filter(|key| key.is_ascii()).map(|key| key.to_ascii_lowercase()));
        if names.len() < fields.len() {
            return Err(invalid("its keys must be ASCII, and differ in more than their case"));
        }
        Ok(RestBody(fields))
    }

    /// A missing field and `null` give the default.
    fn get<T: DeserializeOwned + Default>(&self, name: &str) -> Result<T, Status> {
        let field = self.0.iter().find(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_null());
        field.map_or(Ok(T::default()), |(key, value)| {
            T::deserialize(value).map_err(|error| invalid(format!("{key}: {error}")))
        })
    }

    /// Some routes take a job's id as a number, and some as a string.
    fn job(&self) -> Result<i64, Status> {
        let id: Value = self.get("jobId")?;
        let id = id.as_i64().or_else(|| id.as_str()?.parse().ok());
        id.ok_or_else(|| invalid("jobId is missing, or is no number"))
    }
}

fn invalid(reason: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("cannot read the request: {reason}"))
}
