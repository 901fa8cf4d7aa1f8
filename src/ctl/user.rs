//! `roostctl user list|describe|create|password|overlaps|end-overlap|limit|drop`: manages Milvus users.

use std::io::{self, BufRead, IsTerminal, Read};
use std::path::Path;
use std::time::Duration;

use clap::Subcommand;
use roost_config::{Secret, parse_password, read_password};
use roost_state_machine::pb::access::{CollectionUse, GetCollectionUseRequest, LimitCollectionsRequest};
use roost_state_machine::pb::internal::CredentialInfo;
use roost_state_machine::pb::milvus::{DeleteCredentialRequest, SelectUserRequest, UserEntity};
use roost_state_machine::pb::rootcoord::GetCredentialRequest;
use serde::Serialize;

use super::confirm::confirm;
use super::context::Context;
use super::creation::{self, RepeatArg};
use super::exit::CtlError;
use super::login::warn_about_password;
use super::output::{DoneReport, Report, drop_outcome, format_entities, format_pairs, note, or_dash};
use super::overlap;

const JSON_HELP: &str = "JSON: {\"users\": [{\"name\", \"roles\", \"description\"}]}";
const DONE_JSON: &str = "JSON: {\"kind\": \"user\" or \"password\", \"name\", \"done\"}";
/// Longer input is a mistake, not a password.
const INPUT_BYTES_MAX: u64 = 1024;
/// The accepted password lengths in bytes. bcrypt reads at most 72.
const PASSWORD_LEN_RANGE: std::ops::RangeInclusive<usize> = 6..=72;
/// The server's default.
const BCRYPT_COST: u32 = 10;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the users and their roles
    #[command(after_help = JSON_HELP)]
    List,
    /// Show one user
    #[command(after_help = JSON_HELP)]
    Describe { name: String },
    /// Create a user
    #[command(after_help = DONE_JSON)]
    Create {
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
        #[arg(long, default_value = "")]
        description: String,
        #[command(flatten)]
        repeat: RepeatArg,
    },
    /// Set a user's password, without the old one
    #[command(after_help = format!("{DONE_JSON}; with --overlap: {{\"user\", \"until_ms\"}}"))]
    Password {
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
        /// Let the old password work at Roost's port for this long, such as 2h
        #[arg(long, value_name = "TIME", value_parser = overlap::parse)]
        overlap: Option<Duration>,
    },
    /// List the users whose old password still works
    #[command(after_help = overlap::LIST_JSON)]
    Overlaps,
    /// End a user's old password now
    #[command(after_help = overlap::JSON_HELP)]
    EndOverlap { name: String },
    /// Show or set how many collections a user may have created
    #[command(after_help = "JSON: {\"user\", \"collections\", \"limit\": or null}")]
    Limit {
        name: String,
        /// Set the limit; existing collections stay
        #[arg(long, value_name = "COUNT")]
        collections: Option<u64>,
        /// Remove the limit
        #[arg(long, conflicts_with = "collections")]
        none: bool,
    },
    /// Drop a user
    #[command(after_help = DONE_JSON)]
    Drop { name: String },
}

#[derive(Debug, clap::Args)]
pub struct PasswordArgs {
    /// Read the password from this file; `-`: from stdin
    #[arg(long, value_name = "FILE", default_value = "-")]
    password_file: String,
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    match command {
        Command::List => ctx.output.print(&Users { users: fetch_users(ctx, None).await? }),
        Command::Describe { name } => {
            let users = fetch_users(ctx, Some(name.clone())).await?;
            if users.is_empty() {
                Err(CtlError::not_found(format!("there is no user {name}")))
            } else {
                ctx.output.print(&Users { users })
            }
        }
        Command::Create { name, password, description, repeat } => {
            create(ctx, name, &password, &description, &repeat).await
        }
        Command::Password { name, password, overlap: None } => set_password(ctx, name, &password).await,
        Command::Password { name, password, overlap: Some(time) } => {
            overlap::begin(ctx, name, hash_password(&password)?, time).await
        }
        Command::Overlaps => overlap::list(ctx).await,
        Command::EndOverlap { name } => overlap::end(ctx, name).await,
        Command::Limit { name, collections, none } => limit(ctx, name, collections, none).await,
        Command::Drop { name } => drop(ctx, name).await,
    }
}

async fn fetch_users(ctx: &Context, name: Option<String>) -> Result<Vec<User>, CtlError> {
    let user = name.map(|name| UserEntity { name });
    let request = SelectUserRequest { user, include_role_info: true, ..SelectUserRequest::default() };
    let session = ctx.dialer.any_node().await?;
    let reply = session.call_root(request, async |mut client, req| client.select_user(req).await).await?;
    let user = |result: roost_state_machine::pb::milvus::UserResult| User {
        name: result.user.unwrap_or_default().name,
        roles: result.roles.into_iter().map(|role| role.name).collect(),
        description: result.description,
    };
    Ok(reply.results.into_iter().map(user).collect())
}

async fn create(
    ctx: &Context,
    name: String,
    source: &PasswordArgs,
    description: &str,
    repeat: &RepeatArg,
) -> Result<(), CtlError> {
    let password = read_new_password(source)?;
    let request = CredentialInfo {
        username: name.clone(),
        encrypted_password: hash(&password)?,
        description: Some(description.to_owned()),
        ..CredentialInfo::default()
    };
    let session = ctx.dialer.with_leader().await?;
    let created = session.call_root(request, async |mut client, req| client.create_credential(req).await).await;
    let created = creation::name_limit(ctx, "limits.max_users", created).await;
    let find_difference = async || {
        let request = GetCredentialRequest { username: name.clone(), ..GetCredentialRequest::default() };
        let stored = session.call_root(request, async |mut client, req| client.get_credential(req).await).await?;
        if !bcrypt::verify(password.expose(), &stored.password).unwrap_or(false) {
            return Ok(Some("another password, which `roostctl user password` sets".to_owned()));
        }
        let found = fetch_users(ctx, Some(name.clone())).await?;
        Ok(found.first().and_then(|user| creation::compare_description(description, &user.description)))
    };
    let done = repeat.outcome(created, find_difference).await?;
    ctx.output.print(&DoneReport { kind: "user", name: &name, done })
}

async fn set_password(ctx: &Context, name: String, source: &PasswordArgs) -> Result<(), CtlError> {
    let encrypted_password = hash_password(source)?;
    let request = CredentialInfo { username: name.clone(), encrypted_password, ..CredentialInfo::default() };
    let session = ctx.dialer.with_leader().await?;
    session.call_root(request, async |mut client, req| client.update_credential(req).await).await?;
    let message = format!("user {name} has a new password");
    ctx.output.print(&DoneReport { kind: "password", name: &name, done: "set" }.with_text(message))
}

async fn limit(ctx: &Context, user: String, limit: Option<u64>, remove: bool) -> Result<(), CtlError> {
    let session = ctx.dialer.with_leader().await?;
    let response = if limit.is_some() || remove {
        let request = LimitCollectionsRequest { user, limit };
        session.call_access(request, async |mut client, req| client.limit_collections(req).await).await?
    } else {
        let request = GetCollectionUseRequest { user };
        session.call_access(request, async |mut client, req| client.get_collection_use(req).await).await?
    };
    ctx.output.print(&response)
}

impl Report for CollectionUse {
    fn table(&self) -> String {
        format_pairs(&[("collections", self.collections.to_string()), ("limit", or_dash(self.limit))])
    }
}

async fn drop(ctx: &Context, name: String) -> Result<(), CtlError> {
    confirm(ctx.yes, &format!("Drop user {name}?"))?;
    let existed = !fetch_users(ctx, Some(name.clone())).await?.is_empty();
    let request = DeleteCredentialRequest { username: name.clone(), ..DeleteCredentialRequest::default() };
    let session = ctx.dialer.with_leader().await?;
    session.call_root(request, async |mut client, req| client.delete_credential(req).await).await?;
    ctx.output.print(&DoneReport { kind: "user", name: &name, done: drop_outcome(existed) })
}

/// Reads and hashes the password, which never leaves this process.
pub fn hash_password(source: &PasswordArgs) -> Result<String, CtlError> {
    hash(&read_new_password(source)?)
}

fn read_new_password(source: &PasswordArgs) -> Result<Secret, CtlError> {
    let password = match source.password_file.as_str() {
        "-" => read_stdin().map_err(|error| CtlError::io("the password on stdin", &error))?,
        path => read_password(Path::new(path)).map_err(CtlError::Usage)?,
    };
    warn_about_password(password.expose());
    if !PASSWORD_LEN_RANGE.contains(&password.expose().len()) {
        let min = PASSWORD_LEN_RANGE.start();
        let max = PASSWORD_LEN_RANGE.end();
        return Err(CtlError::Usage(format!("a password must have {min} to {max} bytes")));
    }
    Ok(password)
}

fn hash(password: &Secret) -> Result<String, CtlError> {
    bcrypt::hash(password.expose(), BCRYPT_COST)
        .map_err(|error| CtlError::Failed(format!("cannot hash the password: {error}")))
}

/// Reads one line from a terminal. Other input is read like a file.
fn read_stdin() -> io::Result<Secret> {
    let mut input = io::stdin().lock().take(INPUT_BYTES_MAX);
    let mut bytes = Vec::new();
    if io::stdin().is_terminal() {
        note("Type the new password, which is visible, and press Enter:");
        input.read_until(b'\n', &mut bytes)?;
    } else {
        input.read_to_end(&mut bytes)?;
    }
    parse_password(&bytes).map_err(io::Error::other)
}

#[derive(Debug, Serialize)]
struct Users {
    users: Vec<User>,
}

#[derive(Debug, Serialize)]
struct User {
    name: String,
    roles: Vec<String>,
    description: String,
}

impl Report for Users {
    fn table(&self) -> String {
        let users: Vec<_> =
            self.users.iter().map(|u| (u.name.as_str(), u.roles.as_slice(), u.description.as_str())).collect();
        format_entities(["USER", "ROLES", "DESCRIPTION"], &users)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_password_is_the_one_with_which_its_file_logs_in() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let source = PasswordArgs { password_file: file.path().display().to_string() };
        std::fs::write(&file, "\u{feff}\r\n#Old-horse-8\r\nCorrect horse-9\r\n").unwrap();
        assert!(bcrypt::verify("Correct horse-9", &hash_password(&source).unwrap()).unwrap());
        std::fs::write(&file, "Old-horse-8\nCorrect-horse-9\n").unwrap();
        assert!(hash_password(&source).unwrap_err().to_string().contains("has 2 lines"));
    }

    #[test]
    fn one_user_is_shown_by_lines_and_many_by_rows() {
        let user = |name: &str| User { name: name.into(), roles: vec!["admin".into()], description: String::new() };
        let single = Users { users: vec![user("alice")] };
        assert!(single.table().starts_with("user:        alice\nroles:       admin"));
        let two = Users { users: vec![user("alice"), user("bob")] };
        assert_eq!(two.table(), "USER   ROLES  DESCRIPTION\nalice  admin\nbob    admin");
    }
}
