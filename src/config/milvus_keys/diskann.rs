//! DISKANN ratios. With `autoIndex.enable`, Milvus reads them from `autoIndex.params.extra` instead of their own keys.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::convert::{NOT_NUMBER, parse_f64};
use super::{KeyLookup, KeySpec};
use crate::DiskAnnConfig;

const RATIO_KEYS: [&str; 3] = [
    "common.DiskIndex.PQCodeBudgetGBRatio",
    "common.DiskIndex.BuildNumThreadsRatio",
    "common.DiskIndex.SearchCacheBudgetGBRatio",
];
const SEARCH_CACHE: &str = "search_cache_budget_gb";

type SettingResult = Result<Option<String>, String>;
type Ratios = BTreeMap<String, f64>;

pub(super) fn pq_code_ratio(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    choose_ratio(value, extra_ratios(lookup).map(|extra| extra.pq_code_ratio))
}

pub(super) fn build_threads_ratio(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    choose_ratio(value, extra_ratios(lookup).map(|extra| extra.build_threads_ratio))
}

pub(super) fn search_cache_ratio(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    choose_ratio(value, extra_ratios(lookup).map(|extra| extra.search_cache_ratio))
}

fn choose_ratio(value: &str, extra_ratio: Option<f64>) -> SettingResult {
    Ok(Some(extra_ratio.or_else(|| parse_f64(value)).ok_or(NOT_NUMBER)?.to_string()))
}

/// Whether `key` is a ratio key that Milvus ignores in favor of `autoIndex.params.extra`.
pub(super) fn is_superseded(key: &KeySpec, lookup: &KeyLookup<'_>) -> bool {
    RATIO_KEYS.contains(&key.name) && extra_ratios(lookup).is_some()
}

/// Converts `autoIndex.params.extra` itself. Its parse errors are reported only here, not for each ratio key.
pub(super) fn extra(value: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    if !is_extra_active(value, lookup) {
        return Ok(None);
    }
    let reason = "must be an object in JSON whose build_ratio and prepare_ratio are texts with objects of numbers";
    Ok(Some(parse_extra(value).ok_or(reason)?.search_cache_ratio.to_string()))
}

fn is_extra_active(extra: &str, lookup: &KeyLookup<'_>) -> bool {
    !extra.is_empty() && lookup("autoIndex.enable") == "true"
}

fn extra_ratios(lookup: &KeyLookup<'_>) -> Option<DiskAnnConfig> {
    let extra = lookup("autoIndex.params.extra");
    parse_extra(&extra).filter(|_| is_extra_active(&extra, lookup))
}

fn parse_extra(extra: &str) -> Option<DiskAnnConfig> {
    let stages: Map<String, Value> = serde_json::from_str(extra).ok()?;
    let build = parse_ratios(stages.get("build_ratio"))?;
    let prepare = parse_ratios(stages.get("prepare_ratio"))?;
    let search_cache = build.get(SEARCH_CACHE).or(prepare.get(SEARCH_CACHE));
    // Without `prepare_ratio`, Milvus also discards the search cache ratio from `build_ratio`.
    let search_cache = search_cache.filter(|_| stages.contains_key("prepare_ratio"));
    let default = DiskAnnConfig::default();
    Some(DiskAnnConfig {
        pq_code_ratio: build.get("pq_code_budget_gb").copied().unwrap_or(default.pq_code_ratio),
        build_threads_ratio: build.get("num_threads").copied().unwrap_or(default.build_threads_ratio),
        search_cache_ratio: search_cache.copied().unwrap_or(default.search_cache_ratio),
        ..default
    })
}

fn parse_ratios(stage: Option<&Value>) -> Option<Ratios> {
    let Some(stage) = stage else { return Some(Ratios::new()) };
    serde_json::from_str(stage.as_str()?).ok()
}
