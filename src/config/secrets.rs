//! Reads and validates secrets: the cluster secret, the password of Milvus processes, and the root password.

use std::path::Path;

use super::lint::lint_unexpanded;
use super::validate::ErrorList;
use super::{Config, ConfigProblem, Secret, read_text, unquote};

/// Shorter secrets can be guessed.
const SECRET_BYTES_MIN: usize = 16;
/// Longer secrets are mistakes, such as a pasted file.
const SECRET_BYTES_MAX: usize = 1024;
/// Rotation needs two secrets. Many more lines suggest that the wrong file was configured.
const SECRETS_MAX: usize = 8;
/// The secret that examples of Roost have shown.
const PUBLISHED_SECRET: &str = "choose-your-own-secret";
/// Milvus' default for the password of root.
pub const PUBLISHED_ROOT_PASSWORD: &str = "Milvus";

/// Reads a file with one secret per line, and returns at least one. Errors never quote the content.
pub fn read_secrets(path: &Path) -> Result<Vec<Secret>, String> {
    parse(&read(path)?).map_err(|reason| format!("{}: {reason}", path.display()))
}

/// Reads a file with one password. Whitespace and quotes are kept as part of the password.
pub fn read_password(path: &Path) -> Result<Secret, String> {
    password_in(&read(path)?).map_err(|reason| format!("{}: {reason}", path.display()))
}

/// Like [`read_password`], for the content of such a file.
pub fn parse_password(bytes: &[u8]) -> Result<Secret, String> {
    password_in(&super::text::decode(bytes)?)
}

fn password_in(text: &str) -> Result<Secret, String> {
    let count = || non_blank_lines(text).count();
    single_line(text).map(Secret::new).ok_or_else(|| format!("has {} lines, expected one with the password", count()))
}

/// Returns the only non-blank line, or else the only line that is not a comment.
pub(super) fn single_line(text: &str) -> Option<&str> {
    let mut lines: Vec<&str> = non_blank_lines(text).collect();
    if lines.len() > 1 {
        lines.retain(|line| !line.trim_start().starts_with('#'));
    }
    lines.pop().filter(|_| lines.is_empty())
}

fn non_blank_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split(['\r', '\n']).filter(|line| !line.trim().is_empty())
}

fn read(path: &Path) -> Result<String, String> {
    read_text(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn parse(text: &str) -> Result<Vec<Secret>, String> {
    let mut secrets = Vec::new();
    let lines = text.lines().flat_map(|line| line.split('\r'));
    for (number, line) in (1..).zip(lines.map(str::trim)) {
        // A comment must not become a valid secret.
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if line.starts_with("-----BEGIN") {
            return Err(format!("line {number} begins a key or a certificate, expected one secret a line"));
        }
        let secret = Secret::new(unquote(line));
        check_secret(&secret).map_err(|reason| format!("line {number} {reason}"))?;
        secrets.push(secret);
    }
    match secrets.len() {
        0 => Err("has no secret; write one a line, in quotes if it begins with #".to_owned()),
        1..=SECRETS_MAX => Ok(secrets),
        count => Err(format!("has {count} secrets, expected at most {SECRETS_MAX}")),
    }
}

fn check_secret(secret: &Secret) -> Result<(), String> {
    check_expanded(secret)?;
    if secret.expose() == PUBLISHED_SECRET {
        return Err("is that of an example, which everybody knows; generate one with `openssl rand -hex 32`".to_owned());
    }
    match secret.expose().len() {
        SECRET_BYTES_MIN..=SECRET_BYTES_MAX => Ok(()),
        length => Err(format!("has {length} bytes, expected {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX}")),
    }
}

/// Whoever has seen the template knows a variable or a placeholder that was left in it.
fn check_expanded(secret: &Secret) -> Result<(), String> {
    lint_unexpanded(secret.expose(), true).map_or(Ok(()), |reason| Err(reason.to_owned()))
}

impl Config {
    pub(super) fn check_secrets(&self, errors: &mut ErrorList) {
        for (key, secret) in [("cluster.secret", &self.cluster.secret), ("milvus.password", &self.milvus.password)] {
            if let Some(Err(reason)) = secret.as_ref().map(check_secret) {
                errors.check(false, key, || reason);
            }
        }
        if let Err(reason) = check_expanded(&self.security.default_root_password) {
            errors.check(false, "security.default_root_password", || reason);
        }
        // An unreadable or empty secret file has already been reported.
        if self.cluster.secret.is_some() || self.cluster.secret_file.is_some() {
            return;
        }
        let mut listeners = vec![("listen.peer", self.listen.peer), ("listen.internal", self.listen.internal)];
        if self.etcd.enabled {
            listeners.push(("listen.client with etcd.enabled", self.listen.client));
        }
        for (key, address) in listeners {
            errors.check(address.ip().is_loopback(), "cluster.secret", || {
                format!("must be set because {key} ({address}) is reachable from other machines")
            });
        }
    }

    /// Loads each secret whose `*_file` setting is set. If a file holds several secrets, the first is used.
    pub(super) fn read_secret_files(&mut self) -> Vec<ConfigProblem> {
        let mut problems = self.object_storage.read_key_files();
        let sources = [
            ("cluster.secret_file", &self.cluster.secret_file, &mut self.cluster.secret),
            ("milvus.password_file", &self.milvus.password_file, &mut self.milvus.password),
        ];
        let [cluster, milvus] = sources.map(|(key, file, value)| match file.as_deref().map(read_secrets) {
            Some(Ok(secrets)) => {
                *value = secrets.first().cloned();
                secrets
            }
            Some(Err(reason)) => {
                problems.push(ConfigProblem { key: key.to_owned(), reason });
                Vec::new()
            }
            None => Vec::from_iter(value.clone()),
        });
        if milvus.iter().any(|password| cluster.contains(password)) {
            let reason = "must differ from cluster.secret, because Milvus logs its etcd.auth.password".to_owned();
            problems.push(ConfigProblem { key: "milvus.password".to_owned(), reason });
        }
        match self.security.default_root_password_file.as_deref().map(read_password) {
            Some(Ok(password)) => self.security.default_root_password = password,
            Some(Err(reason)) => {
                problems.push(ConfigProblem { key: "security.default_root_password_file".into(), reason })
            }
            None => {}
        }
        problems
    }

    /// Copies the secrets that can be rotated at runtime from `new`. Adding or removing the cluster secret needs a
    /// restart, because its presence determines which listeners require authentication.
    pub fn update_secrets(&mut self, new: &Config) {
        let has_secret = |config: &Config| config.cluster.secret.is_some() && !config.random_secret;
        if has_secret(self) && has_secret(new) {
            self.cluster.secret.clone_from(&new.cluster.secret);
            self.cluster.secret_file.clone_from(&new.cluster.secret_file);
        }
        self.milvus.password.clone_from(&new.milvus.password);
        self.milvus.password_file.clone_from(&new.milvus.password_file);
        self.object_storage.update_keys(&new.object_storage);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_whitespace_and_quotes_are_stripped() {
        let text = "# the new one, since Monday\r\n\r\n  0123456789abcdef \r\n\"#123456789abcde \"";
        assert_eq!(parse(text).unwrap(), ["0123456789abcdef", "#123456789abcde "].map(Secret::new));
        assert_eq!(parse(&text.replace('\n', "")), parse(text), "a carriage return alone ends a line too");
    }

    #[test]
    fn a_wrong_file_is_refused_with_its_cause() {
        let error = |text: &str| parse(text).unwrap_err();
        assert!(error(" \n").starts_with("has no secret"));
        assert_eq!(error("0123456789abcdef\n\nshort"), "line 3 has 5 bytes, expected 16 to 1024");
        assert!(error("-----BEGIN CERTIFICATE-----").contains("a key or a certificate"));
        assert!(error(&"0123456789abcdef\n".repeat(9)).starts_with("has 9 secrets"));
    }

    #[test]
    fn cluster_secret_cannot_be_removed_at_runtime() {
        let mut running = Config::default();
        running.cluster.secret = Some(Secret::new("old"));
        running.update_secrets(&Config::default());
        assert_eq!(running.cluster_secret(), "old");
    }
}
