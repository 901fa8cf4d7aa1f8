//! Reranks a hybrid search: fuses the hits of several searches by rank (RRF) or by weighted score.

use std::collections::BTreeMap;
use std::f64::consts::PI;

use roost_state_machine::pb::common::{KeyValuePair, Status};

use super::collection::unsupported;
use super::search::{Hit, Metric, invalid};
use crate::columns::parameter;
use crate::store::Row;

/// The default constant of reciprocal rank fusion.
const RANK_CONSTANT: f64 = 60.0;
/// A search with any other parameter is rejected.
const SUPPORTED_PARAMS: [&str; 5] = ["strategy", "params", "limit", "offset", "round_decimal"];

/// The method by which a hybrid search scores its hits.
pub enum Fusion {
    /// The score of a hit is 1 / (constant + rank).
    Rrf(f64),
    /// The score of a hit is multiplied by the weight of its search.
    Weighted(Vec<f64>),
}

impl Fusion {
    /// Reads the parameters of a hybrid search.
    pub fn parse(parameters: &[KeyValuePair], searches: usize) -> Result<Self, Status> {
        if let Some(other) = parameters.iter().find(|pair| !SUPPORTED_PARAMS.contains(&pair.key.as_str())) {
            return Err(unsupported(&format!("hybrid searches with {}", other.key)));
        }
        let text = parameter(parameters, "params").unwrap_or("{}");
        let params: serde_json::Value =
            serde_json::from_str(text).map_err(|error| invalid(format!("rank params in wrong format: {error}")))?;
        let strategy = parameter(parameters, "strategy").unwrap_or_default().trim_matches('"');
        match strategy {
            "rrf" => Ok(Fusion::Rrf(params["k"].as_f64().unwrap_or(RANK_CONSTANT))),
            "weighted" if params["norm_score"] == true => {
                let weights = params["weights"].as_array().map(Vec::as_slice).unwrap_or_default();
                let weights: Vec<f64> = weights.iter().filter_map(serde_json::Value::as_f64).collect();
                if weights.len() == searches {
                    Ok(Fusion::Weighted(weights))
                } else {
                    Err(invalid(format!("{} weights for {searches} searches", weights.len())))
                }
            }
            _ => Err(unsupported(&format!("hybrid searches with the strategy {strategy} and {text}"))),
        }
    }

    /// Adds up the scores of each key, and returns the best first. `by_key` orders rows with the same score.
    pub fn fuse<K: Ord>(&self, searches: &[(Metric, Vec<Hit>)], by_key: impl Fn(&Row) -> K) -> Vec<Hit> {
        let mut scores: BTreeMap<i64, (Row, f64)> = BTreeMap::new();
        for (index, (metric, hits)) in searches.iter().enumerate() {
            for ((row, score), rank) in hits.iter().zip(1_u32..) {
                let part = match self {
                    Fusion::Rrf(constant) => 1.0 / (constant + f64::from(rank)),
                    Fusion::Weighted(weights) => {
                        weights.get(index).copied().unwrap_or_default() * normalize(*metric, (*score).into())
                    }
                };
                scores.entry(row.key).or_insert((*row, 0.0)).1 += part;
            }
        }
        let mut fused: Vec<(Row, f64)> = scores.into_values().collect();
        fused.sort_by(|a, b| b.1.total_cmp(&a.1).then_with(|| by_key(&a.0).cmp(&by_key(&b.0))));
        #[allow(clippy::cast_possible_truncation, reason = "scores have single precision on the wire")]
        fused.into_iter().map(|(row, score)| (row, score as f32)).collect()
    }
}

/// Maps a score to 0..1, where a higher value is better.
fn normalize(metric: Metric, score: f64) -> f64 {
    match metric {
        Metric::L2 => 1.0 - 2.0 * score.atan() / PI,
        Metric::Ip => 0.5 + score.atan() / PI,
        Metric::Cosine => (1.0 + score) / 2.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hits(scores: &[(i64, f32)]) -> Vec<Hit> {
        scores.iter().map(|(key, score)| (Row { time_tick: 1, key: *key, id: *key }, *score)).collect()
    }

    fn fused(fusion: &Fusion) -> Vec<(i64, f32)> {
        // These hits and the expected scores were recorded from a real Milvus.
        let near = hits(&[(3, 0.04), (4, 0.64), (2, 1.44), (5, 3.24)]);
        let alike = hits(&[(6, 1.0), (7, 0.999_7), (5, 0.999_5), (8, 0.999_1)]);
        let fused = fusion.fuse(&[(Metric::L2, near), (Metric::Cosine, alike)], |row| row.key);
        fused.into_iter().take(3).map(|(row, score)| (row.key, (score * 1e4).round() / 1e4)).collect()
    }

    #[test]
    fn fusion_matches_milvus() {
        assert_eq!(fused(&Fusion::Rrf(60.0)), [(5, 0.0315), (3, 0.0164), (6, 0.0164)]);
        assert_eq!(fused(&Fusion::Weighted(vec![0.5, 0.5])), [(5, 0.5952), (6, 0.5), (7, 0.4999)]);
    }
}
