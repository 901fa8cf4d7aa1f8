//! Brute-force vector search: every row is compared with every query vector, so results are exact.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{KeyValuePair, Status};
use roost_state_machine::pb::schema::{DataType, FieldSchema};

use super::collection::{Collection, unsupported};
use super::keys::ClientKeys;
use super::output::missing_field;
use super::rows::{PlaceholderGroup, SearchRequest};
use crate::columns::{parameter, vector_at};
use crate::fields::FieldStore;
use crate::store::Row;

/// Milvus' limit for both topk and nq.
const HITS_MAX: usize = 16_384;
const METRIC: &str = "metric_type";
/// A search with any other parameter is rejected.
const SUPPORTED_PARAMS: [&str; 7] =
    ["anns_field", "ignore_growing", "metric_type", "offset", "params", "round_decimal", "topk"];
/// The supported keys inside `params`. All but the metric tune the recall of an index, and have no effect here.
const SUPPORTED_INDEX_PARAMS: [&str; 9] =
    ["ef", "itopk_size", "level", METRIC, "nprobe", "reorder_k", "search_list", "search_width", "team_size"];

/// A row and its score.
pub type Hit = (Row, f32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    L2,
    Ip,
    Cosine,
}

/// A search whose parameters have been checked.
pub struct Search<'c> {
    field: &'c FieldSchema,
    keys: ClientKeys<'c>,
    pub metric: Metric,
    queries: Vec<Vec<f32>>,
    pub page: Page,
}

/// The pagination and score rounding that the client requested.
#[derive(Clone, Copy, Debug)]
pub struct Page {
    pub offset: usize,
    pub limit: usize,
    /// The number of decimal places of a score.
    decimals: Option<i32>,
}

/// The error for an invalid parameter.
pub fn invalid(detail: impl Into<String>) -> Status {
    Rejection::invalid(detail).to_status()
}

/// Parses a numeric parameter; `None` if it is missing.
pub fn int_param(parameters: &[KeyValuePair], key: &str) -> Result<Option<i64>, Status> {
    let parse = |text: &str| text.parse().map_err(|_| invalid(format!("{key} [{text}] is invalid")));
    parameter(parameters, key).map(parse).transpose()
}

impl Page {
    /// `limit` is the name of the parameter with the number of hits.
    pub fn parse(parameters: &[KeyValuePair], limit: &str) -> Result<Self, Status> {
        let offset = int_param(parameters, "offset")?.unwrap_or_default();
        let count = int_param(parameters, limit)?.unwrap_or_default();
        let check_range = |what: &str, value: i64, min: i64| match usize::try_from(value) {
            Ok(number) if value >= min && number <= HITS_MAX => Ok(number),
            _ => Err(invalid(format!(
                "{what} [{value}] is invalid, it should be in range [{min}, {HITS_MAX}], but got {value}"
            ))),
        };
        let decimals = int_param(parameters, "round_decimal")?.filter(|decimals| *decimals >= 0);
        let decimals = decimals.map(|decimals| i32::try_from(decimals).unwrap_or(i32::MAX));
        let page = Page { offset: check_range("offset", offset, 0)?, limit: check_range(limit, count, 1)?, decimals };
        check_range("offset+limit", offset.saturating_add(count), 1)?;
        Ok(page)
    }

    pub fn apply(&self, hits: Vec<Hit>) -> Vec<Hit> {
        let rounded = |score: f32| match self.decimals {
            Some(decimals) => (score * 10_f32.powi(decimals)).round() / 10_f32.powi(decimals),
            None => score,
        };
        hits.into_iter().skip(self.offset).take(self.limit).map(|(row, score)| (row, rounded(score))).collect()
    }
}

impl Metric {
    fn from_name(name: &str) -> Result<Self, Status> {
        match name.to_ascii_uppercase().as_str() {
            "L2" => Ok(Metric::L2),
            "IP" => Ok(Metric::Ip),
            "COSINE" => Ok(Metric::Cosine),
            _ => Err(unsupported(&format!("searches by the metric {name}"))),
        }
    }

    /// The score as Milvus returns it. For L2 this is the squared distance.
    fn score(self, x: &[f32], y: &[f32]) -> f32 {
        let sum = |op: fn(f64, f64) -> f64| -> f64 { x.iter().zip(y).map(|(a, b)| op((*a).into(), (*b).into())).sum() };
        let score = match self {
            Metric::L2 => sum(|a, b| (a - b) * (a - b)),
            Metric::Ip => sum(|a, b| a * b),
            Metric::Cosine => {
                let norms = (sum(|a, _| a * a) * sum(|_, b| b * b)).sqrt();
                if norms == 0.0 { 0.0 } else { sum(|a, b| a * b) / norms }
            }
        };
        #[allow(clippy::cast_possible_truncation, reason = "scores have single precision on the wire")]
        let score = score as f32;
        score
    }

    fn compare(self, a: f32, b: f32) -> Ordering {
        match self {
            Metric::L2 => a.total_cmp(&b),
            Metric::Ip | Metric::Cosine => b.total_cmp(&a),
        }
    }
}

impl<'c> Search<'c> {
    pub async fn parse(collection: &'c Collection, request: &SearchRequest) -> Result<Self, Status> {
        let parameters = &request.search_params;
        let inner = validate_params(request)?;
        let field = anns_field(collection, parameter(parameters, "anns_field").unwrap_or_default())?;
        let index_metric = collection.metric(field.field_id).await?;
        let metric = Metric::from_name(&index_metric)?;
        for name in [parameter(parameters, METRIC), inner.get(METRIC).and_then(|value| value.as_str())] {
            if let Some(name) = name.filter(|name| !name.is_empty() && !name.eq_ignore_ascii_case(&index_metric)) {
                let expected = index_metric.clone();
                let actual = name.to_owned();
                let detail = "metric type not match".to_owned();
                return Err(Rejection::ParameterUnexpected { expected, actual, detail }.to_status());
            }
        }
        let dim = parameter(&field.type_params, "dim").and_then(|dim| dim.parse().ok()).unwrap_or_default();
        let queries = decode_queries(&request.placeholder_group, dim)?;
        Ok(Search { field, keys: collection.keys(), metric, queries, page: Page::parse(parameters, "topk")? })
    }

    /// Returns the rows for each query, best first. Each key appears once.
    pub fn run(&self, fields: &FieldStore, rows: &[Row]) -> Result<Vec<Vec<Hit>>, Status> {
        let row_refs: Vec<_> = rows.iter().map(|row| fields.find(row.id)).collect();
        let search_one = |query: &Vec<f32>| -> Result<Vec<Hit>, Status> {
            let mut hits = Vec::new();
            for (row, row_ref) in rows.iter().zip(&row_refs) {
                let column =
                    row_ref.as_ref().and_then(|row_ref| Some((row_ref.column(self.field.field_id)?, row_ref.index)));
                let stored = column.and_then(|(column, index)| vector_at(column, index));
                let stored = stored.ok_or_else(|| missing_field(&self.field.name, row))?;
                hits.push((*row, self.metric.score(query, stored)));
            }
            let rank = |hit: &Hit| self.keys.sort_key(&hit.0);
            hits.sort_by(|a, b| self.metric.compare(a.1, b.1).then_with(|| rank(a).cmp(&rank(b))));
            let mut keys = BTreeSet::new();
            hits.retain(|(row, _)| keys.insert(row.key));
            Ok(hits)
        };
        self.queries.iter().map(search_one).collect()
    }
}

/// Returns the contents of the parameter `params`. Refuses a search with unsupported parameters.
fn validate_params(request: &SearchRequest) -> Result<BTreeMap<String, serde_json::Value>, Status> {
    let parameters = &request.search_params;
    if let Some(other) = parameters.iter().find(|pair| !SUPPORTED_PARAMS.contains(&pair.key.as_str())) {
        return Err(unsupported(&format!("searches with {}", other.key)));
    }
    if parameter(parameters, "ignore_growing").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Err(unsupported("searches with ignore_growing"));
    }
    let text = parameter(parameters, "params").filter(|text| !text.is_empty()).unwrap_or("{}");
    let inner: BTreeMap<String, serde_json::Value> =
        serde_json::from_str(text).map_err(|error| invalid(format!("search params in wrong format: {error}")))?;
    if let Some(other) = inner.keys().find(|key| !SUPPORTED_INDEX_PARAMS.contains(&key.as_str())) {
        return Err(unsupported(&format!("searches with {other}")));
    }
    let SearchRequest { function_score, highlighter, ids, namespace, .. } = request;
    let has_extras = function_score.is_some() || highlighter.is_some() || ids.is_some() || namespace.is_some();
    if has_extras || !request.sub_reqs.is_empty() {
        return Err(unsupported("searches with rankers, highlighters, ids or namespaces"));
    }
    Ok(inner)
}

fn anns_field<'c>(collection: &'c Collection, name: &str) -> Result<&'c FieldSchema, Status> {
    let mut vectors = collection.schema.fields.iter().filter(|field| field.data_type() >= DataType::BinaryVector);
    let field = match name {
        "" => match (vectors.next(), vectors.next()) {
            (Some(only), None) => only,
            _ => return Err(invalid("multiple anns_fields exist, please specify a anns_field in search_params")),
        },
        _ => collection.field(name).ok_or_else(|| invalid(format!("failed to get field schema by name: {name}")))?,
    };
    match field.data_type() {
        DataType::FloatVector => Ok(field),
        scalar if scalar < DataType::BinaryVector => {
            Err(invalid(format!("field ({name}) to search is not of vector data type")))
        }
        other => Err(unsupported(&format!("searches in fields of type {other:?}"))),
    }
}

fn decode_queries(placeholders: &[u8], dim: usize) -> Result<Vec<Vec<f32>>, Status> {
    let group = PlaceholderGroup::decode(placeholders).map_err(|error| invalid(error.to_string()))?;
    let [vectors] = group.placeholders.as_slice() else { return Err(invalid("there is not one list of vectors")) };
    if vectors.r#type != i32::from(DataType::FloatVector) {
        return Err(unsupported("searches for anything but vectors of floats"));
    }
    if vectors.values.is_empty() || vectors.values.len() > HITS_MAX {
        return Err(invalid(format!(
            "nq [{}] is invalid, it should be in range [1, {HITS_MAX}]",
            vectors.values.len()
        )));
    }
    let query = |bytes: &Vec<u8>| {
        let floats: Vec<f32> = bytes.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect();
        if floats.len() == dim && bytes.len() == dim * 4 {
            Ok(floats)
        } else {
            let expected = (dim * 4).to_string();
            let actual = bytes.len().to_string();
            let detail = "vector dimension mismatch, expected vector size(byte) and actual one differ".to_owned();
            Err(Rejection::ParameterUnexpected { expected, actual, detail }.to_status())
        }
    };
    vectors.values.iter().map(query).collect()
}
