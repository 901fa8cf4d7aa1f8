//! Searches compare every row with every query, so they always find the best rows.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use super::collection::{Collection, unserved};
use super::keys::ClientKeys;
use super::output::lost;
use super::rows::{PlaceholderGroup, SearchRequest};
use crate::columns::{parameter, vector};
use crate::fields::Fields;
use crate::store::Row;
use roost_core::error::Rejection;
use roost_core::pb::common::{KeyValuePair, Status};
use roost_core::pb::schema::{DataType, FieldSchema};

/// Milvus' limit for the hits of a query, and for the queries of a search.
const HITS_MAX: usize = 16_384;
const METRIC: &str = "metric_type";
/// The supported parameters. A search with any other one is refused.
const KNOWN: [&str; 7] = ["anns_field", "ignore_growing", "metric_type", "offset", "params", "round_decimal", "topk"];
/// The supported keys of the parameter `params`. All but the metric make an index search more or less thorough, which
/// has no effect here.
const KNOWN_INSIDE: [&str; 9] =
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

/// The part of the hits that the client wants.
#[derive(Clone, Copy, Debug)]
pub struct Page {
    pub offset: usize,
    pub limit: usize,
    /// The number of decimal places of a score.
    decimals: Option<i32>,
}

/// The refusal of an invalid parameter.
pub fn invalid(detail: impl Into<String>) -> Status {
    Rejection::invalid(detail).to_status()
}

/// Parses a numeric parameter; `None` if it is missing.
pub fn number(parameters: &[KeyValuePair], key: &str) -> Result<Option<i64>, Status> {
    let parse = |text: &str| text.parse().map_err(|_| invalid(format!("{key} [{text}] is invalid")));
    parameter(parameters, key).map(parse).transpose()
}

impl Page {
    /// `limit` is the name of the parameter with the number of hits.
    pub fn of(parameters: &[KeyValuePair], limit: &str) -> Result<Self, Status> {
        let offset = number(parameters, "offset")?.unwrap_or_default();
        let most = number(parameters, limit)?.unwrap_or_default();
        let range = |what: &str, value: i64, least: i64| match usize::try_from(value) {
            Ok(number) if value >= least && number <= HITS_MAX => Ok(number),
            _ => Err(invalid(format!(
                "{what} [{value}] is invalid, it should be in range [{least}, {HITS_MAX}], but got {value}"
            ))),
        };
        let decimals = number(parameters, "round_decimal")?.filter(|decimals| *decimals >= 0);
        let decimals = decimals.map(|decimals| i32::try_from(decimals).unwrap_or(i32::MAX));
        let page = Page { offset: range("offset", offset, 0)?, limit: range(limit, most, 1)?, decimals };
        range("offset+limit", offset.saturating_add(most), 1)?;
        Ok(page)
    }

    pub fn cut(&self, hits: Vec<Hit>) -> Vec<Hit> {
        let rounded = |score: f32| match self.decimals {
            Some(decimals) => (score * 10_f32.powi(decimals)).round() / 10_f32.powi(decimals),
            None => score,
        };
        hits.into_iter().skip(self.offset).take(self.limit).map(|(row, score)| (row, rounded(score))).collect()
    }
}

impl Metric {
    fn named(name: &str) -> Result<Self, Status> {
        match name.to_ascii_uppercase().as_str() {
            "L2" => Ok(Metric::L2),
            "IP" => Ok(Metric::Ip),
            "COSINE" => Ok(Metric::Cosine),
            _ => Err(unserved(&format!("searches by the metric {name}"))),
        }
    }

    /// The score as Milvus returns it. For L2 this is the squared distance.
    fn score(self, one: &[f32], other: &[f32]) -> f32 {
        let sum =
            |of: fn(f64, f64) -> f64| -> f64 { one.iter().zip(other).map(|(a, b)| of((*a).into(), (*b).into())).sum() };
        let score = match self {
            Metric::L2 => sum(|a, b| (a - b) * (a - b)),
            Metric::Ip => sum(|a, b| a * b),
            Metric::Cosine => {
                let lengths = (sum(|a, _| a * a) * sum(|_, b| b * b)).sqrt();
                if lengths == 0.0 { 0.0 } else { sum(|a, b| a * b) / lengths }
            }
        };
        #[allow(clippy::cast_possible_truncation, reason = "scores have single precision on the wire")]
        let score = score as f32;
        score
    }

    fn better(self, one: f32, other: f32) -> Ordering {
        match self {
            Metric::L2 => one.total_cmp(&other),
            Metric::Ip | Metric::Cosine => other.total_cmp(&one),
        }
    }
}

impl<'c> Search<'c> {
    pub async fn of(collection: &'c Collection, request: &SearchRequest) -> Result<Self, Status> {
        let parameters = &request.search_params;
        let inner = known(request)?;
        let field = searched(collection, parameter(parameters, "anns_field").unwrap_or_default())?;
        let built = collection.metric(field.field_id).await?;
        let metric = Metric::named(&built)?;
        for asked in [parameter(parameters, METRIC), inner.get(METRIC).and_then(|value| value.as_str())] {
            if let Some(asked) = asked.filter(|asked| !asked.is_empty() && !asked.eq_ignore_ascii_case(&built)) {
                let (expected, actual) = (built.clone(), asked.to_owned());
                let detail = "metric type not match".to_owned();
                return Err(Rejection::ParameterUnexpected { expected, actual, detail }.to_status());
            }
        }
        let dim = parameter(&field.type_params, "dim").and_then(|dim| dim.parse().ok()).unwrap_or_default();
        let queries = queries(&request.placeholder_group, dim)?;
        Ok(Search { field, keys: collection.keys(), metric, queries, page: Page::of(parameters, "topk")? })
    }

    /// Returns the rows for each query, best first. Each key appears once.
    pub fn run(&self, fields: &Fields, rows: &[Row]) -> Result<Vec<Vec<Hit>>, Status> {
        let places: Vec<_> = rows.iter().map(|row| fields.find(row.id)).collect();
        let one = |query: &Vec<f32>| -> Result<Vec<Hit>, Status> {
            let mut hits = Vec::new();
            for (row, place) in rows.iter().zip(&places) {
                let column = place.as_ref().and_then(|place| Some((place.column(self.field.field_id)?, place.index)));
                let found = column.and_then(|(column, index)| vector(column, index));
                let found = found.ok_or_else(|| lost(&self.field.name, row))?;
                hits.push((*row, self.metric.score(query, found)));
            }
            let rank = |hit: &Hit| self.keys.rank(&hit.0);
            hits.sort_by(|one, other| self.metric.better(one.1, other.1).then_with(|| rank(one).cmp(&rank(other))));
            let mut keys = BTreeSet::new();
            hits.retain(|(row, _)| keys.insert(row.key));
            Ok(hits)
        };
        self.queries.iter().map(one).collect()
    }
}

/// Returns the contents of the parameter `params`. Refuses a search with unsupported parameters.
fn known(request: &SearchRequest) -> Result<BTreeMap<String, serde_json::Value>, Status> {
    let parameters = &request.search_params;
    if let Some(other) = parameters.iter().find(|pair| !KNOWN.contains(&pair.key.as_str())) {
        return Err(unserved(&format!("searches with {}", other.key)));
    }
    if parameter(parameters, "ignore_growing").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Err(unserved("searches with ignore_growing"));
    }
    let text = parameter(parameters, "params").filter(|text| !text.is_empty()).unwrap_or("{}");
    let inner: BTreeMap<String, serde_json::Value> =
        serde_json::from_str(text).map_err(|error| invalid(format!("search params in wrong format: {error}")))?;
    if let Some(other) = inner.keys().find(|key| !KNOWN_INSIDE.contains(&key.as_str())) {
        return Err(unserved(&format!("searches with {other}")));
    }
    let SearchRequest { function_score, highlighter, ids, namespace, .. } = request;
    let more = function_score.is_some() || highlighter.is_some() || ids.is_some() || namespace.is_some();
    if more || !request.sub_reqs.is_empty() {
        return Err(unserved("searches with rankers, highlighters, ids or namespaces"));
    }
    Ok(inner)
}

fn searched<'c>(collection: &'c Collection, name: &str) -> Result<&'c FieldSchema, Status> {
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
        other => Err(unserved(&format!("searches in fields of type {other:?}"))),
    }
}

fn queries(placeholders: &[u8], dim: usize) -> Result<Vec<Vec<f32>>, Status> {
    let group = PlaceholderGroup::decode(placeholders).map_err(|error| invalid(error.to_string()))?;
    let [vectors] = group.placeholders.as_slice() else { return Err(invalid("there is not one list of vectors")) };
    if vectors.r#type != i32::from(DataType::FloatVector) {
        return Err(unserved("searches for anything but vectors of floats"));
    }
    if vectors.values.is_empty() || vectors.values.len() > HITS_MAX {
        return Err(invalid(format!(
            "nq [{}] is invalid, it should be in range [1, {HITS_MAX}]",
            vectors.values.len()
        )));
    }
    let query = |bytes: &Vec<u8>| {
        let floats: Vec<f32> =
            bytes.chunks_exact(4).filter_map(|four| Some(f32::from_le_bytes(four.try_into().ok()?))).collect();
        match floats.len() == dim && bytes.len() == dim * 4 {
            true => Ok(floats),
            false => {
                let (expected, actual) = ((dim * 4).to_string(), bytes.len().to_string());
                let detail = "vector dimension mismatch, expected vector size(byte) and actual one differ".to_owned();
                Err(Rejection::ParameterUnexpected { expected, actual, detail }.to_status())
            }
        }
    };
    vectors.values.iter().map(query).collect()
}
