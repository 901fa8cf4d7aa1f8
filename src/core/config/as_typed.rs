//! Text that looks as if a shell, a template or an editor should have changed it. Roost takes every text as typed, and
//! running clusters may depend on that, so these are only warnings. None quotes the text, which may be a secret.

use super::reader::Kind;
use super::tree::Node;
use super::{is_secret, schema, unquoted};

const CURLY_QUOTES: [char; 7] = ['“', '”', '„', '‘', '’', '«', '»'];
/// The brackets of placeholders in templates and in examples.
const PLACEHOLDERS: [(&str, &str); 3] = [("{{", "}}"), ("<", ">"), ("%", "%")];
/// These hold any characters, or a document.
const FREE_TEXTS: [&str; 3] = ["limits.name_chars", "limits.role_name_chars", "object_storage.gcp_credential"];

/// Returns why the value of a setting is probably not what was meant.
pub(super) fn doubt(key: &str, node: &Node) -> Option<&'static str> {
    match node {
        Node::Null => None,
        Node::List(items) => items.iter().find_map(|item| doubt(key, item)),
        Node::Map(fields) => fields.iter().find_map(|field| doubt(key, &field.node)),
        Node::Scalar(text) if FREE_TEXTS.contains(&key) => unexpanded(text, true),
        Node::Scalar(text) if is_secret(key) => doubt_about_secret(text),
        Node::Scalar(text) => {
            let is_text = schema::kind(key) == Some(Kind::Text);
            unexpanded(text, false).or_else(|| unstripped(text).filter(|_| is_text)).or_else(|| misplaced(key, text))
        }
    }
}

/// The same for a password or a key. A random one has all kinds of characters, so fewer forms count.
pub fn doubt_about_secret(text: &str) -> Option<&'static str> {
    unexpanded(text, true).or_else(|| unstripped(text))
}

/// With `only_whole`, a `$` without braces counts only if the text is nothing but a variable in capitals.
fn unexpanded(text: &str, only_whole: bool) -> Option<&'static str> {
    let text = unquoted(text.trim());
    let is_name = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-. ".contains(&byte))
    };
    let has_pair = |open: &str, close: char| text.split_once(open).is_some_and(|(_, rest)| rest.contains(close));
    let has_bare_variable = match only_whole {
        true => text.strip_prefix('$').is_some_and(|name| is_name(name) && name == name.to_uppercase()),
        false => text.split('$').skip(1).any(|rest| rest.starts_with(|first: char| first.is_ascii_alphabetic())),
    };
    if has_pair("${", '}') || has_pair("$(", ')') || has_bare_variable {
        return Some("looks like a variable, but Roost expands none and takes that text itself");
    }
    let is_placeholder = |(open, close): (&str, &str)| {
        let inner = text.strip_prefix(open).and_then(|rest| rest.split_once(close));
        inner.is_some_and(|(name, rest)| {
            is_name(name.trim_start_matches([' ', '.'])) && (rest.is_empty() || !only_whole)
        })
    };
    if PLACEHOLDERS.into_iter().any(is_placeholder) {
        return Some("looks like a placeholder that was not filled in, and Roost takes that text itself");
    }
    (!only_whole && (text == "~" || text.starts_with("~/")))
        .then_some("begins with ~, which Roost takes for a folder of that name; write the whole path")
}

fn unstripped(text: &str) -> Option<&'static str> {
    let is_invisible = |letter: char| letter.is_whitespace() || ['\u{200b}', '\u{feff}'].contains(&letter);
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
        () if unquoted(inner) != inner => "has quotes around it, which are part of it",
        () if inner.starts_with("# ") || inner.contains(" #") => "seems to have a comment, which is part of it",
        () => return None,
    })
}

/// A URL or a path where only a part of it belongs.
fn misplaced(key: &str, text: &str) -> Option<&'static str> {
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

    fn said(key: &str, text: &str) -> &'static str {
        doubt(key, &Node::Scalar(text.to_owned())).unwrap_or_default()
    }

    #[test]
    fn what_another_program_should_have_changed_is_named() {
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
            assert!(said(key, text).contains(cause), "{key}: {text}: {}", said(key, text));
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
            assert_eq!(said(key, text), "", "{key}: {text}");
        }
    }
}
