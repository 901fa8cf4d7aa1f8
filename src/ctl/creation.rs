//! What the creations of databases, users and roles share: `--if-not-exists`, with which a script that has stopped
//! halfway can be run again, and the advice at a limit.

use roost_state_machine::error::Cause;

use super::config;
use super::context::Context;
use super::exit::CtlError;

#[derive(Debug, clap::Args)]
pub struct RepeatArg {
    /// Also succeed if it exists as the command describes it
    #[arg(long)]
    if_not_exists: bool,
}

impl RepeatArg {
    /// Returns the `done` of a creation's report.
    ///
    /// `find_difference` compares an existing object with the command, and returns a text such as "another password".
    /// Such an object is an error, because the script would go on with a password or a limit that is not in effect.
    pub async fn outcome(
        &self,
        created: Result<(), CtlError>,
        find_difference: impl AsyncFnOnce() -> Result<Option<String>, CtlError>,
    ) -> Result<&'static str, CtlError> {
        match created {
            Ok(()) => Ok("created"),
            Err(error) if self.if_not_exists && error.has_cause(Cause::AlreadyExists) => {
                match find_difference().await? {
                    None => Ok("existed"),
                    Some(difference) => Err(error.reword(|text| format!("{text}; it has {difference}"))),
                }
            }
            Err(error) => Err(error),
        }
    }
}

/// Names the setting behind a reached limit. The server's text cannot, because Milvus' clients compare it.
pub async fn name_limit<T>(ctx: &Context, setting: &str, result: Result<T, CtlError>) -> Result<(), CtlError> {
    match result {
        Err(error) if error.has_cause(Cause::LimitExceeded) => {
            let Ok(value) = config::get_value(ctx, setting).await else { return Err(error) };
            Err(error.reword(|text| format!("{text}; {setting} is {value}, and `roostctl config set` changes it")))
        }
        result => result.map(drop),
    }
}

/// An empty description is one that the command does not give.
pub fn compare_description(wanted: &str, found: &str) -> Option<String> {
    (!wanted.is_empty() && wanted != found).then(|| "another description".to_owned())
}
