//! The one rule for what is secret. The audit log, the lists of settings and the errors about settings follow it.

use super::milvus_keys;

/// Stands for a secret.
pub const HIDDEN: &str = "(secret)";

/// A name with one of these parts, or with one of these ends, is that of a secret.
const PARTS: [&str; 8] =
    ["password", "passwd", "secret", "credential", "accesskey", "apikey", "authparams", "privatekey"];
const ENDS: [&str; 4] = ["token", "jaasconfig", "keypem", "headers"];
/// These parts also occur in harmless settings of Milvus, so they count only in other names.
const DOUBTFUL_PARTS: [&str; 5] = ["token", "hash", "signature", "authorization", "ezk"];

/// Whether a field, an option or a setting holds a secret. The name decides, so that a misspelt one is covered too.
pub fn is_secret(name: &str) -> bool {
    let letters: String = name.chars().filter(char::is_ascii_alphanumeric).collect();
    let letters = letters.to_ascii_lowercase().replace("tokenizer", "");
    if PARTS.iter().any(|part| letters.contains(part)) || ENDS.iter().any(|end| letters.ends_with(end)) {
        return !letters.ends_with("length");
    }
    let is_doubtful =
        DOUBTFUL_PARTS.iter().any(|part| letters.contains(part)) || (letters.ends_with("key") && letters != "key");
    is_doubtful && milvus_keys::find(name).is_none_or(|row| row.name.ends_with('*'))
}

/// Whether the value of a setting must not be shown. An address may contain a password or a key.
pub fn is_secret_setting(name: &str, value: &str) -> bool {
    is_secret(name) || value.contains('@') || without_logins(value) != value
}

/// Removes the user, the password and the query from each URL.
pub fn without_logins(text: &str) -> String {
    let plain = |word: &str| {
        let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
        let (rest, query) = rest.split_once('?').map_or((rest, ""), |(rest, _)| (rest, "?(secret)"));
        match rest.rsplit_once('@') {
            Some((_, place)) => format!("{scheme}://{HIDDEN}@{place}{query}"),
            None => format!("{scheme}://{rest}{query}"),
        }
    };
    match text.contains("://") {
        true => text.split(' ').map(plain).collect::<Vec<_>>().join(" "),
        false => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_setting_is_judged_by_the_clear_words_and_any_other_name_by_all() {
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
