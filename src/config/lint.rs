//! Warns about suspicious values: unexpanded variables, template placeholders, stray quotes or whitespace. Roost uses
//! values literally, so these are errors only in the secrets that admit callers. Warnings never quote the value, which
//! may be a secret.

use super::reader::KeyKind;
use super::tree::Yaml;
use super::{is_secret, schema, unquote};

const CURLY_QUOTES: [char; 7] = ['“', '”', '„', '‘', '’', '«', '»'];
/// Opening and closing delimiters of placeholders in templates and examples.
const PLACEHOLDERS: [(&str, &str); 3] = [("{{", "}}"), ("<", ">"), ("%", "%")];
/// Settings whose values may contain arbitrary characters or a whole document.
const FREE_FORM_KEYS: [&str; 3] = ["limits.name_chars", "limits.role_name_chars", "object_storage.gcp_credential"];

/// Returns a warning if the value of a setting looks like a mistake.
pub(super) fn lint_value(key: &str, node: &Yaml) -> Option<&'static str> {
    match node {
        Yaml::Null => None,
        Yaml::List(items) => items.iter().find_map(|item| lint_value(key, item)),
        Yaml::Map(fields) => fields.iter().find_map(|field| lint_value(key, &field.node)),
        Yaml::Scalar(text) if FREE_FORM_KEYS.contains(&key) => lint_unexpanded(text, true),
        Yaml::Scalar(text) if is_secret(key) => lint_secret(text),
        Yaml::Scalar(text) => {
            let is_text = schema::kind(key) == Some(KeyKind::Text);
            lint_unexpanded(text, false)
                .or_else(|| lint_stray_chars(text).filter(|_| is_text))
                .or_else(|| lint_storage_path(key, text))
        }
    }
}

/// Lints a password or an access key. Random secrets contain all kinds of characters, so fewer patterns apply.
pub fn lint_secret(text: &str) -> Option<&'static str> {
    lint_unexpanded(text, true).or_else(|| lint_stray_chars(text))
}

/// With `whole_only`, a `$` without braces is reported only if the whole value is one upper-case variable.
pub(super) fn lint_unexpanded(text: &str, whole_only: bool) -> Option<&'static str> {
    let text = unquote(text.trim());
    let is_name = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-. ".contains(&byte))
    };
    let has_pair = |open: &str, close: char| text.split_once(open).is_some_and(|(_, rest)| rest.contains(close));
    let has_bare_variable = if whole_only {
        text.strip_prefix('$').is_some_and(|name| is_name(name) && name == name.to_uppercase())
    } else {
        text.split('$').skip(1).any(|rest| rest.starts_with(|first: char| first.is_ascii_alphabetic()))
    };
    if has_pair("${", '}') || has_pair("$(", ')') || has_bare_variable {
        return Some("looks like a variable, but Roost expands none and takes that text itself");
    }
    let is_placeholder = |(open, close): (&str, &str)| {
        let inner = text.strip_prefix(open).and_then(|rest| rest.split_once(close));
        inner.is_some_and(|(name, rest)| {
            is_name(name.trim_start_matches([' ', '.'])) && (rest.is_empty() || !whole_only)
        })
    };
    if PLACEHOLDERS.into_iter().any(is_placeholder) {
        return Some("looks like a placeholder that was not filled in, and Roost takes that text itself");
    }
    (!whole_only && (text == "~" || text.starts_with("~/")))
        .then_some("begins with ~, which Roost takes for a folder of that name; write the whole path")
}

fn lint_stray_chars(text: &str) -> Option<&'static str> {
    let is_invisible = |ch: char| ch.is_whitespace() || ['\u{200b}', '\u{feff}'].contains(&ch);
    let inner = text.trim();
    Some(match () {
        () if text.ends_with('\r') => "ends with a carriage return, which a name or a path would keep",
        () if inner.contains('\n') => "has several lines, which are all part of it",
        () if text.starts_with(is_invisible) || text.ends_with(is_invisible) => {
            "begins or ends with white space, which is part of it"
        }
        () if inner.starts_with(CURLY_QUOTES) || inner.ends_with(CURLY_QUOTES) => {
            "has curly quotes, which are part of it; remove them"
        }
        () if unquote(inner) != inner => "has quotes around it, which are part of it",
        () if inner.starts_with("# ") || inner.contains(" #") => "seems to have a comment, which is part of it",
        () => return None,
    })
}

/// Detects a URL or a path in a setting that expects only a bucket name or a prefix.
fn lint_storage_path(key: &str, text: &str) -> Option<&'static str> {
    match key {
        "object_storage.bucket" if text.contains(['/', ':']) => {
            Some("must be only the name of the bucket; a path in it belongs in object_storage.root_path")
        }
        "object_storage.bucket" if !text.is_ascii() || text.ends_with('.') => {
            Some("has a character that stores do not allow there in the name of a bucket")
        }
        "object_storage.root_path" if text.contains("://") => {
            Some("is a URL, but Roost takes it as a path inside object_storage.bucket")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(key: &str, text: &str) -> &'static str {
        lint_value(key, &Yaml::Scalar(text.to_owned())).unwrap_or_default()
    }

    #[test]
    fn suspicious_values_get_a_warning() {
        for (key, text, cause) in [
            ("cluster.secret", "${CLUSTER_SECRET}", "a variable"),
            ("cluster.secret", "$CLUSTER_SECRET", "a variable"),
            ("cluster.secret", "$(openssl rand -hex 16)", "a variable"),
            ("cluster.secret", "{{ .Values.secret }}", "a placeholder"),
            ("milvus.password", "<your password here>", "a placeholder"),
            ("security.default_root_password", "\"password\"", "has quotes"),
            ("object_storage.secret_access_key", "key # of June", "a comment"),
            ("object_storage.secret_access_key", "key\nother", "several lines"),
            ("node.data_dir", "~/roost", "begins with ~"),
            ("node.data_dir", "$HOME/roost", "a variable"),
            ("node.data_dir", "%APPDATA%\\roost", "a placeholder"),
            ("object_storage.bucket", "“vectors”", "curly quotes"),
            ("object_storage.bucket", "vectors\u{a0}", "white space"),
            ("object_storage.bucket", "s3://vectors/files", "only the name"),
            ("object_storage.bucket", "vectors.", "do not allow"),
            ("object_storage.root_path", "s3://vectors/files", "is a URL"),
            ("security.super_users", "a,${ADMIN}", "a variable"),
        ] {
            assert!(warning(key, text).contains(cause), "{key}: {text}: {}", warning(key, text));
        }
    }

    #[test]
    fn ordinary_texts_pass() {
        for (key, text) in [
            ("cluster.secret", "$ecret$With~all<kinds>%of#signs"),
            ("cluster.secret", "~/0123456789abcdef"),
            ("limits.role_name_chars", "$- "),
            ("object_storage.gcp_credential", "{\n \"type\": \"service_account\"\n}"),
            ("node.data_dir", "/srv/my data/~old"),
            ("backup.schedule", "0 3 * * 1#2"),
        ] {
            assert_eq!(warning(key, text), "", "{key}: {text}");
        }
    }
}
