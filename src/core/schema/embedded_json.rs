//! Parses JSON that a caller has put into a text field. The ingress sees only the length of that text, but a parsed
//! object takes up to a hundred times its size.

use serde::de::{DeserializeOwned, Error};

/// Maximum number of values. Lists of stop words are the longest ones that people have.
const VALUES_MAX: usize = 100_000;

/// Parses the text, unless it may have too many values. Separators within strings count too.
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
