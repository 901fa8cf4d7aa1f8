//! Decides which values are secret and redacts them, for the audit log, settings listings and configuration errors.

use super::milvus_keys;

pub const REDACTED: &str = "(secret)";

/// A name denotes a secret if it contains one of these words or ends with one of the suffixes below.
const SECRET_WORDS: [&str; 8] =
    ["password", "passwd", "secret", "credential", "accesskey", "apikey", "authparams", "privatekey"];
const SECRET_SUFFIXES: [&str; 5] = ["token", "jaasconfig", "keypem", "headers", "externalspec"];
/// These words also occur in harmless Milvus keys, so they mark a secret only in names that are not known Milvus keys.
const AMBIGUOUS_WORDS: [&str; 5] = ["token", "hash", "signature", "authorization", "ezk"];

/// Whether a field, option or setting holds a secret. Matches by name pattern, so misspelt keys are covered too.
pub fn is_secret(name: &str) -> bool {
    let letters: String = name.chars().filter(char::is_ascii_alphanumeric).collect();
    let letters = letters.to_ascii_lowercase().replace("tokenizer", "");
    if SECRET_WORDS.iter().any(|word| letters.contains(word))
        || SECRET_SUFFIXES.iter().any(|end| letters.ends_with(end))
    {
        return !letters.ends_with("length");
    }
    let is_ambiguous =
        AMBIGUOUS_WORDS.iter().any(|word| letters.contains(word)) || (letters.ends_with("key") && letters != "key");
    is_ambiguous && milvus_keys::find(name).is_none_or(|spec| spec.name.ends_with('*'))
}

/// Whether the value of a setting must not be shown. An address may contain a password or a key.
pub fn is_secret_setting(name: &str, value: &str) -> bool {
    is_secret(name) || value.contains('@') || redact_urls(value) != value
}

/// Removes the user, the password and the query from each URL.
pub fn redact_urls(text: &str) -> String {
    let redact_url = |word: &str| {
        let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
        let (rest, query) = rest.split_once('?').map_or((rest, ""), |(rest, _)| (rest, "?(secret)"));
        match rest.rsplit_once('@') {
            Some((_, host)) => format!("{scheme}://{REDACTED}@{host}{query}"),
            None => format!("{scheme}://{rest}{query}"),
        }
    };
    if text.contains("://") { text.split(' ').map(redact_url).collect::<Vec<_>>().join(" ") } else { text.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_words_mark_only_unknown_names_as_secret() {
        for name in ["MINIO_SECRET_ACCESS_KEY", "kafka.saslPassword", "hf_token", "tokens", "cipher.ezk", "sort-key"] {
            assert!(is_secret(name), "{name}");
        }
        for name in ["key", "tokenizer", "proxy.maxPasswordLength", "common.security.authorizationEnabled"] {
            assert!(!is_secret(name), "{name}");
        }
    }

    #[test]
    fn a_login_or_a_query_makes_an_address_secret() {
        let name = "function.textEmbedding.providers.openai.url";
        assert!(is_secret_setting(name, "http://host/v1?api_key=K"));
        assert!(is_secret_setting(name, "user:word@host:80"));
        assert!(!is_secret_setting(name, "http://host/v1"));
    }
}
