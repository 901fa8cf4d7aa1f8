//! Parses JSON embedded in a string field of a request, with a cap on the number of values. Request size limits bound
//! only the string's length, but the parsed form can take up to a hundred times as much memory.

use serde::de::{DeserializeOwned, Error};

/// Maximum number of JSON values. The largest legitimate inputs are stop word lists.
const VALUES_MAX: usize = 100_000;

/// Parses JSON unless it may exceed the cap. The estimate is conservative: separators inside strings count too.
pub fn parse<T: DeserializeOwned>(text: impl AsRef<[u8]>) -> serde_json::Result<T> {
    let text = text.as_ref();
    let mut separators = text.iter().filter(|byte| matches!(byte, b',' | b'[' | b'{'));
    match separators.nth(VALUES_MAX) {
        Some(_) => Err(Error::custom(format!("more than {VALUES_MAX} values"))),
        None => serde_json::from_slice(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_values_are_refused_unparsed() {
        let zeros = |count: usize| format!("[{}]", vec!["0"; count].join(","));
        assert_eq!(parse::<Vec<u8>>(zeros(VALUES_MAX)).unwrap().len(), VALUES_MAX);
        assert_eq!(parse::<Vec<u8>>(zeros(VALUES_MAX + 1)).unwrap_err().to_string(), "more than 100000 values");
    }
}
