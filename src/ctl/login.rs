//! The credentials with which `roostctl` authenticates: the cluster secret, or an operator's name and password.

use std::convert::Infallible;
use std::path::PathBuf;

use clap::Args;
use roost_cluster::peers::Peers;
use roost_config::{Secret, read_password, read_secrets, unquote};

use super::exit::CtlError;
use super::output::warn;

const PASSWORD_VARIABLE: &str = "ROOST_OPERATOR_PASSWORD";

#[derive(Args, Clone, Debug)]
pub struct LoginArgs {
    /// The cluster's shared secret (prefer the environment variable, which `ps` does not show)
    #[arg(long, global = true, env = "ROOST_CLUSTER_SECRET", hide_env_values = true, value_parser = parse_secret)]
    secret: Option<String>,

    /// A file with the cluster's secrets, of which the first is sent; --secret wins over it
    #[arg(long, value_name = "FILE", global = true, env = "ROOST_CLUSTER_SECRET_FILE", value_parser = parse_path)]
    secret_file: Option<PathBuf>,

    /// Log in as this operator, with the password in ROOST_OPERATOR_PASSWORD, in place of the secret
    #[arg(long, value_name = "NAME", global = true, env = "ROOST_OPERATOR")]
    operator: Option<String>,

    /// A file with the operator's password; it wins over the variable
    #[arg(long, value_name = "FILE", global = true)]
    operator_password_file: Option<PathBuf>,
}

/// Parses a secret the same way as `roostd`, which strips surrounding quotes.
pub fn parse_secret(text: &str) -> Result<String, Infallible> {
    Ok(unquote(text).to_owned())
}

/// Warns if the password seems to include quotes, a comment or a variable name by mistake.
pub fn warn_about_password(password: &str) {
    if let Some(warning) = roost_config::lint_secret(password) {
        warn(&format!("the password {warning}"));
    }
}

/// Unlike clap's own parser, this accepts an empty environment variable.
fn parse_path(text: &str) -> Result<PathBuf, Infallible> {
    Ok(unquote(text.trim()).into())
}

/// The credentials, read from their files.
#[derive(Default)]
pub struct CtlLogin {
    pub secret: Option<String>,
    /// The operator's name and password.
    pub operator: Option<(String, Secret)>,
}

impl LoginArgs {
    pub fn read(&self) -> Result<CtlLogin, CtlError> {
        match self.operator.as_deref().map(|name| unquote(name.trim())).filter(|name| !name.is_empty()) {
            // Ignore errors: a system-wide variable may point to a secret file that this operator cannot read.
            Some(name) => Ok(CtlLogin {
                secret: self.secret().unwrap_or_default(),
                operator: Some((name.to_owned(), self.password().inspect(|pw| warn_about_password(pw.expose()))?)),
            }),
            None if self.operator_password_file.is_some() => {
                Err(CtlError::Usage("--operator-password-file needs --operator".to_owned()))
            }
            None => Ok(CtlLogin { secret: self.secret()?, operator: None }),
        }
    }

    fn password(&self) -> Result<Secret, CtlError> {
        if let Some(path) = &self.operator_password_file {
            return read_password(path)
                .map_err(|reason| CtlError::Usage(format!("--operator-password-file: {reason}")));
        }
        match std::env::var(PASSWORD_VARIABLE) {
            Ok(password) if !password.is_empty() => Ok(Secret::new(unquote(password.trim_end_matches(['\r', '\n'])))),
            _ => Err(CtlError::Usage(format!("--operator needs {PASSWORD_VARIABLE} or --operator-password-file"))),
        }
    }

    fn secret(&self) -> Result<Option<String>, CtlError> {
        if let Some(secret) = self.secret.clone().filter(|secret| !secret.is_empty()) {
            return Ok(Some(secret));
        }
        let Some(path) = self.secret_file.as_ref().filter(|path| !path.as_os_str().is_empty()) else { return Ok(None) };
        let secrets = read_secrets(path).map_err(|reason| CtlError::Usage(format!("--secret-file: {reason}")))?;
        Ok(secrets.first().map(|secret| secret.expose().to_owned()))
    }
}

impl CtlLogin {
    /// Returns the `Peers` that attaches these credentials to each call.
    pub fn peers(&self) -> Peers {
        if let Some((name, password)) = &self.operator {
            return Peers::new(None).with_login(name, password.expose());
        }
        let user = ["SUDO_USER", "USER"].iter().find_map(|name| std::env::var(name).ok());
        Peers::new(self.secret.as_deref()).with_operator(user.as_deref().unwrap_or("roostctl"))
    }
}
