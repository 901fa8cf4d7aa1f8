//! The ratios of DISKANN. With autoIndex.enable, Milvus takes them from autoIndex.params.extra instead of their keys.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::convert::{NO_NUMBER, number};
use super::{Key, Lookup};
use crate::config::DiskAnn;

const RATIO_KEYS: [&str; 3] = [
    "common.DiskIndex.PQCodeBudgetGBRatio",
    "common.DiskIndex.BuildNumThreadsRatio",
    "common.DiskIndex.SearchCacheBudgetGBRatio",
];
const SEARCH_CACHE: &str = "search_cache_budget_gb";

type Setting = Result<Option<String>, String>;
type Ratios = BTreeMap<String, f64>;

pub(super) fn pq_code_ratio(value: &str, other: &Lookup<'_>) -> Setting {
    ratio(value, in_force(other).map(|extra| extra.pq_code_ratio))
}

pub(super) fn build_threads_ratio(value: &str, other: &Lookup<'_>) -> Setting {
    ratio(value, in_force(other).map(|extra| extra.build_threads_ratio))
}

pub(super) fn search_cache_ratio(value: &str, other: &Lookup<'_>) -> Setting {
    ratio(value, in_force(other).map(|extra| extra.search_cache_ratio))
}

fn ratio(own: &str, of_extra: Option<f64>) -> Setting {
    Ok(Some(of_extra.or_else(|| number(own)).ok_or(NO_NUMBER)?.to_string()))
}

/// Whether this is the key of a ratio, and Milvus does not read it.
pub(super) fn is_replaced(key: &Key, other: &Lookup<'_>) -> bool {
    RATIO_KEYS.contains(&key.name) && in_force(other).is_some()
}

/// Only this row reports a value that cannot be read.
pub(super) fn extra(value: &str, other: &Lookup<'_>) -> Setting {
    if !counts(value, other) {
        return Ok(None);
    }
    let reason = "must be an object in JSON whose build_ratio and prepare_ratio are texts with objects of numbers";
    Ok(Some(parse(value).ok_or(reason)?.search_cache_ratio.to_string()))
}

fn counts(extra: &str, other: &Lookup<'_>) -> bool {
    !extra.is_empty() && other("autoIndex.enable") == "true"
}

fn in_force(other: &Lookup<'_>) -> Option<DiskAnn> {
    let extra = other("autoIndex.params.extra");
    parse(&extra).filter(|_| counts(&extra, other))
}

fn parse(extra: &str) -> Option<DiskAnn> {
    let stages: Map<String, Value> = serde_json::from_str(extra).ok()?;
    let build = ratios(stages.get("build_ratio"))?;
    let prepare = ratios(stages.get("prepare_ratio"))?;
    let search_cache = build.get(SEARCH_CACHE).or(prepare.get(SEARCH_CACHE));
    // Without prepare_ratio, Milvus forgets the value of build_ratio too.
    let search_cache = search_cache.filter(|_| stages.contains_key("prepare_ratio"));
    let default = DiskAnn::default();
    Some(DiskAnn {
        pq_code_ratio: build.get("pq_code_budget_gb").copied().unwrap_or(default.pq_code_ratio),
        build_threads_ratio: build.get("num_threads").copied().unwrap_or(default.build_threads_ratio),
        search_cache_ratio: search_cache.copied().unwrap_or(default.search_cache_ratio),
        ..default
    })
}

fn ratios(stage: Option<&Value>) -> Option<Ratios> {
    let Some(stage) = stage else { return Some(Ratios::new()) };
    serde_json::from_str(stage.as_str()?).ok()
}
