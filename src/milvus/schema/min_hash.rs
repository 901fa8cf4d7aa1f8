//! Validates the parameters of a MinHash function, which turns text into a binary vector of hashes.

use roost_state_machine::error::{Rejection, trim_for_error};
use roost_state_machine::pb::schema::{CollectionSchema, FunctionSchema, FunctionType};
use roost_state_machine::state::catalog::param_key::DIM;

use super::params;

const NUM_HASHES: &str = "num_hashes";
/// The bits that each hash takes in the vector.
const HASH_BITS: i64 = 32;

/// Checks a MinHash function whose fields are already validated. Other function types are skipped.
pub(super) fn check(function: &FunctionSchema, schema: &CollectionSchema) -> Result<(), Rejection> {
    let output = schema.fields.iter().find(|field| function.output_field_names.contains(&field.name));
    let Some(output) = output.filter(|_| function.r#type() == FunctionType::MinHash) else { return Ok(()) };
    for param in &function.params {
        check_param(&param.key.to_lowercase(), &param.value)?;
    }
    let hashes = function.params.iter().rfind(|param| param.key.eq_ignore_ascii_case(NUM_HASHES));
    let hashes = hashes.and_then(|param| param.value.parse::<i64>().ok());
    let dim = params::get(&output.type_params, DIM).and_then(|dim| dim.parse::<i64>().ok()).unwrap_or(-1);
    let detail = match hashes.map(|hashes| (hashes, hashes.saturating_mul(HASH_BITS))) {
        Some((hashes, bits)) if bits != dim => {
            format!("does not match expected dim {bits} (numHashes {hashes} * one minhash signature size of 32bit)")
        }
        None if dim % HASH_BITS != 0 => "is not multiple of 32 (one minhash signature size)".to_owned(),
        _ => return Ok(()),
    };
    Err(Rejection::invalid(format!("minhash function output field '{}' dim {dim} {detail}", output.name)))
}

fn check_param(key: &str, value: &str) -> Result<(), Rejection> {
    let text = trim_for_error(value);
    let is_one_of = |allowed: [&str; 3]| allowed.contains(&value.to_lowercase().as_str());
    Err(Rejection::invalid(match (key, value.parse::<i64>()) {
        (NUM_HASHES | "shingle_size" | "seed", Err(_)) => format!("param {key}:{text} is not a number"),
        (NUM_HASHES | "shingle_size", Ok(count @ ..=0)) => format!("param {key}:{count} must be positive"),
        ("hash_function", _) if !is_one_of(["xxhash", "xxhash64", "sha1"]) => {
            format!("unknown hash function: {text} (expected 'xxhash64' or 'sha1')")
        }
        ("token_level", _) if !is_one_of(["char", "character", "word"]) => {
            format!("unknown token_level: {text} (expected 'char' or 'word')")
        }
        _ => return Ok(()),
    }))
}
