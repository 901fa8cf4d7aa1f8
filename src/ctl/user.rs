//! `roostctl user list|describe|create|password|limit|drop`.

use std::fs;
use std::io::{self, BufRead, IsTerminal};

use clap::Subcommand;
use serde::Serialize;

use super::Context;
use super::confirm::confirm;
use super::exit::Failure;
use super::output::{Done, Report, facts, named, note, or_dash, warn};
use roost_core::pb::access::{CollectionUse, GetCollectionUseRequest, LimitCollectionsRequest};
use roost_core::pb::internal::CredentialInfo;
use roost_core::pb::milvus::{DeleteCredentialRequest, SelectUserRequest, UserEntity};

const JSON: &str = "JSON: {\"users\": [{\"name\", \"roles\", \"description\"}]}";
const DONE_JSON: &str = "JSON: {\"kind\": \"user\" or \"password\", \"name\", \"done\"}";
/// Longer input is a mistake, not a password.
const PASSWORD_BYTES_MAX: u64 = 1024;
/// The password lengths that bcrypt supports.
const BCRYPT_BYTES: std::ops::RangeInclusive<usize> = 6..=72;
/// The server's default.
const BCRYPT_COST: u32 = 10;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the users and their roles
    #[command(after_help = JSON)]
    List,
    /// Show one user
    #[command(after_help = JSON)]
    Describe { name: String },
    /// Create a user
    #[command(after_help = DONE_JSON)]
    Create {
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Set a user's password, without the old one
    #[command(after_help = DONE_JSON)]
    Password {
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
    },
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
    /// Read the password from the first line of this file; `-`: from stdin
    #[arg(long, value_name = "FILE", default_value = "-")]
    password_file: String,
}

pub async fn run(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::List => context.output.print(&Users { users: users(context, None).await? }),
        Command::Describe { name } => {
            let users = users(context, Some(name.clone())).await?;
            match users.is_empty() {
                true => Err(Failure::Failed(format!("there is no user {name}"))),
                false => context.output.print(&Users { users }),
            }
        }
        Command::Create { name, password, description } => create(context, name, &password, description).await,
        Command::Password { name, password } => set_password(context, name, &password).await,
        Command::Limit { name, collections, none } => limit(context, name, collections, none).await,
        Command::Drop { name } => drop(context, name).await,
    }
}

async fn users(context: &Context, name: Option<String>) -> Result<Vec<User>, Failure> {
    let user = name.map(|name| UserEntity { name });
    let request = SelectUserRequest { user, include_role_info: true, ..SelectUserRequest::default() };
    let session = context.dialer.any().await?;
    let reply = session.ask(request, async |mut client, it| client.select_user(it).await).await?;
    let user = |result: roost_core::pb::milvus::UserResult| User {
        name: result.user.unwrap_or_default().name,
        roles: result.roles.into_iter().map(|role| role.name).collect(),
        description: result.description,
    };
    Ok(reply.results.into_iter().map(user).collect())
}

async fn create(context: &Context, name: String, from: &PasswordArgs, description: String) -> Result<(), Failure> {
    let request = CredentialInfo {
        username: name.clone(),
        encrypted_password: hashed(from)?,
        description: Some(description),
        ..CredentialInfo::default()
    };
    let session = context.dialer.with_leader().await?;
    session.ask(request, async |mut client, it| client.create_credential(it).await).await?;
    context.output.print(&Done { kind: "user", name: &name, done: "created" })
}

async fn set_password(context: &Context, name: String, from: &PasswordArgs) -> Result<(), Failure> {
    let encrypted_password = hashed(from)?;
    let request = CredentialInfo { username: name.clone(), encrypted_password, ..CredentialInfo::default() };
    let session = context.dialer.with_leader().await?;
    session.ask(request, async |mut client, it| client.update_credential(it).await).await?;
    let sentence = format!("user {name} has a new password");
    context.output.print(&Done { kind: "password", name: &name, done: "set" }.worded(sentence))
}

async fn limit(context: &Context, user: String, limit: Option<u64>, none: bool) -> Result<(), Failure> {
    let session = context.dialer.with_leader().await?;
    let found = if limit.is_some() || none {
        let request = LimitCollectionsRequest { user, limit };
        session.grants(request, async |mut client, it| client.limit_collections(it).await).await?
    } else {
        let request = GetCollectionUseRequest { user };
        session.grants(request, async |mut client, it| client.get_collection_use(it).await).await?
    };
    context.output.print(&found)
}

impl Report for CollectionUse {
    fn table(&self) -> String {
        facts(&[("collections", self.collections.to_string()), ("limit", or_dash(self.limit))])
    }
}

async fn drop(context: &Context, name: String) -> Result<(), Failure> {
    confirm(context.yes, &format!("Drop user {name}?"))?;
    let request = DeleteCredentialRequest { username: name.clone(), ..DeleteCredentialRequest::default() };
    let session = context.dialer.with_leader().await?;
    session.ask(request, async |mut client, it| client.delete_credential(it).await).await?;
    context.output.print(&Done { kind: "user", name: &name, done: "dropped" })
}

/// Says so if quotes, a comment or the name of a variable seem to have become part of a password.
pub fn warn_about_password(password: &str) {
    if let Some(doubt) = roost_core::config::doubt_about_secret(password) {
        warn(&format!("the password {doubt}"));
    }
}

/// Reads and hashes the password, which never leaves this process.
pub fn hashed(from: &PasswordArgs) -> Result<String, Failure> {
    let password = match from.password_file.as_str() {
        "-" => {
            if io::stdin().is_terminal() {
                note("Type the new password, which is visible, and press Enter:");
            }
            first_line(io::stdin().lock())
        }
        path => fs::File::open(path).and_then(|file| first_line(io::BufReader::new(file))),
    };
    let password =
        password.map_err(|error| Failure::io(format_args!("the password in {}", from.password_file), &error))?;
    warn_about_password(&password);
    if !BCRYPT_BYTES.contains(&password.len()) {
        let (least, most) = (BCRYPT_BYTES.start(), BCRYPT_BYTES.end());
        return Err(Failure::Usage(format!("a password must have {least} to {most} bytes")));
    }
    bcrypt::hash(password, BCRYPT_COST).map_err(|error| Failure::Failed(format!("cannot hash the password: {error}")))
}

pub fn first_line(from: impl BufRead) -> io::Result<String> {
    let mut bytes = Vec::new();
    from.take(PASSWORD_BYTES_MAX).read_until(b'\n', &mut bytes)?;
    let line = String::from_utf8(bytes).map_err(|_| io::Error::other("it is not UTF-8; save it as UTF-8"))?;
    // Editors on Windows begin a file with a byte order mark.
    Ok(line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).to_owned())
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
            self.users.iter().map(|one| (one.name.as_str(), one.roles.as_slice(), one.description.as_str())).collect();
        named(["USER", "ROLES", "DESCRIPTION"], &users)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_first_line() {
        assert_eq!(first_line("p@ss word\r\nmore".as_bytes()).unwrap(), "p@ss word");
        assert_eq!(first_line("\u{feff}secret\r\n".as_bytes()).unwrap(), "secret");
        assert!(first_line(&b"\xff\xfes\0e\0"[..]).unwrap_err().to_string().contains("save it as UTF-8"));
        assert_eq!(first_line("".as_bytes()).unwrap(), "");
        assert_eq!(first_line("x".repeat(5000).as_bytes()).unwrap().len(), PASSWORD_BYTES_MAX as usize);
    }

    #[test]
    fn one_user_is_shown_by_lines_and_many_by_rows() {
        let user = |name: &str| User { name: name.into(), roles: vec!["admin".into()], description: String::new() };
        let one = Users { users: vec![user("alice")] };
        assert!(one.table().starts_with("user:        alice\nroles:       admin"));
        let two = Users { users: vec![user("alice"), user("bob")] };
        assert_eq!(two.table(), "USER   ROLES  DESCRIPTION\nalice  admin\nbob    admin");
    }
}
