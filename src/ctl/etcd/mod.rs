//! `roostctl import etcd` and `roostctl export etcd`. They copy keys between a live etcd and Roost's etcd API, as of
//! one revision of the source. `copy` does the work, `store` is one of its two sides, `resume` the state of an
//! interrupted copy, and `whole` guards the keys of a Milvus.

mod copy;
pub mod pages;
mod resume;
pub mod store;
mod whole;

use std::path::PathBuf;

use clap::Subcommand;
use serde::Serialize;

use super::connect::Endpoint;
use super::exit::Failure;
use super::login::parse_secret;
use super::output::{Report, facts, warn};
use super::tls::EtcdTlsArgs;
use super::{Context, migration};
use copy::Copy;
use store::{Credentials, Store};

const ABOUT: &str = "\
Copies every key with the prefix, as of one revision of the source. Keys with a lease are left out and counted, because
the holder of the lease writes them again. At the end, the number of keys and a BLAKE3 hash over all of them are
compared. Milvus' own keys stay etcd keys, which Milvus' coordinators can use and Roost's own services do not see.
`roostctl import milvus` converts them.

To continue an interrupted copy, repeat the same command: the state file contains the revision and the last key. Stop
the source's writers first: later writes are not copied, and the command fails if there were any.";

const JSON: &str = "\
--timeout limits each wait for a server, not the whole copy.
JSON: {\"from\", \"to\", \"prefix\", \"revision\", \"keys\", \"bytes\", \"leased_keys_left_out\",
       \"leased_bytes_left_out\", \"target_keys_before\", \"dry_run\", \"resumed\", \"blake3\": null in a dry run}";

#[derive(Debug, Subcommand)]
pub enum Import {
    /// Import keys from a live etcd
    #[command(long_about = format!("Import keys from a live etcd into Roost.\n\n{ABOUT}"), after_help = JSON)]
    Etcd(ImportArgs),
    /// Move the metadata of a Milvus 2.6 into an empty cluster
    #[command(long_about = migration::import::ABOUT, after_help = migration::import::help())]
    Milvus(migration::import::Args),
}

#[derive(Debug, Subcommand)]
pub enum Export {
    /// Export keys to a live etcd
    #[command(long_about = format!("Export keys from Roost to a live etcd.\n\n{ABOUT}"), after_help = JSON)]
    Etcd(ExportArgs),
    /// Write the metadata into an etcd, for Milvus' own coordinators
    #[command(long_about = migration::export::ABOUT, after_help = migration::HELP)]
    Milvus(migration::export::Args),
    /// Let the cluster serve again after an export to Milvus
    #[command(after_help = "JSON: {\"kind\", \"name\", \"done\"}")]
    Undo,
}

#[derive(clap::Args, Debug)]
pub struct ImportArgs {
    #[command(flatten)]
    etcd: EtcdArgs,
    /// Client addresses of Roost's nodes
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', default_value = "127.0.0.1:19530")]
    to: Vec<Endpoint>,
    #[command(flatten)]
    options: Options,
}

#[derive(clap::Args, Debug)]
pub struct ExportArgs {
    #[command(flatten)]
    etcd: EtcdArgs,
    /// Client addresses of Roost's nodes
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', default_value = "127.0.0.1:19530")]
    from: Vec<Endpoint>,
    #[command(flatten)]
    options: Options,
}

/// The etcd and the credentials for it.
#[derive(clap::Args, Debug)]
struct EtcdArgs {
    /// Client addresses of the etcd (not Roost's: those are --endpoint, --to and --from)
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    endpoints: Vec<Endpoint>,
    /// User name for the etcd
    #[arg(long, requires = "password")]
    user: Option<String>,
    /// Password for the etcd (prefer the environment variable, which `ps` does not show)
    #[arg(
        long,
        env = "ROOSTCTL_ETCD_PASSWORD",
        hide_env_values = true,
        hide_default_value = true,
        value_parser = parse_secret
    )]
    password: Option<String>,
    #[command(flatten)]
    tls: EtcdTlsArgs,
}

/// The keys to copy, and how to copy them.
#[derive(clap::Args, Clone, Debug)]
pub struct Options {
    /// Prefix of the keys to copy, such as woodpecker/ and then by-dev/ for Milvus; empty: all keys
    #[arg(long)]
    pub prefix: String,
    /// Only count the keys, without writing anything
    #[arg(long)]
    pub dry_run: bool,
    /// First delete the target's keys under the prefix; without this option there must be none
    #[arg(long)]
    pub overwrite: bool,
    /// File that keeps the state of the copy until it is complete [default: roostctl-<import|export>-etcd.state]
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,
    /// Discard an interrupted copy and begin again at the source's current revision
    #[arg(long)]
    pub restart: bool,
    /// Copy Milvus' root path even if the target then lacks its catalogue, or the keys of Woodpecker
    #[arg(long)]
    pub partial: bool,
    /// Succeed even if the source has changed since the revision that is copied
    #[arg(long)]
    pub allow_changes: bool,
}

impl EtcdArgs {
    fn store(self, context: &Context) -> Result<Store, Failure> {
        if self.user.is_none() && self.password.as_ref().is_some_and(|password| !password.is_empty()) {
            warn("the password for the etcd has no effect without --user");
        }
        let credentials = self.user.zip(self.password).map(|(name, password)| Credentials { name, password });
        let tls = self.tls.connector(&self.endpoints)?;
        Ok(Store::new("etcd", "--user and --password", self.endpoints, credentials, context.dialer.timeout)
            .with_tls(tls))
    }
}

/// Returns Roost's side of a copy. Its etcd API has one account, whose password is the cluster's secret.
fn roost(context: &Context, endpoints: Vec<Endpoint>) -> Result<Store, Failure> {
    let secret = context.login.secret.clone();
    let credentials = secret.map(|password| Credentials { name: "root".to_owned(), password });
    let tls = context.dialer.tls.connector(&endpoints)?;
    let store = Store::new("Roost", "ROOST_CLUSTER_SECRET or --secret", endpoints, credentials, context.dialer.timeout);
    Ok(store.with_tls(tls))
}

pub async fn import(context: &Context, command: Import) -> Result<(), Failure> {
    let args = match command {
        Import::Etcd(args) => args,
        Import::Milvus(args) => return migration::import::run(context, args).await,
    };
    let (from, to) = (args.etcd.store(context)?, roost(context, args.to)?);
    run(context, from, to, args.options, "roostctl-import-etcd.state").await
}

pub async fn export(context: &Context, command: Export) -> Result<(), Failure> {
    let args = match command {
        Export::Etcd(args) => args,
        Export::Milvus(args) => return migration::export::run(context, args).await,
        Export::Undo => return migration::export::undo(context).await,
    };
    let (from, to) = (roost(context, args.from)?, args.etcd.store(context)?);
    run(context, from, to, args.options, "roostctl-export-etcd.state").await
}

async fn run(context: &Context, from: Store, to: Store, options: Options, state: &str) -> Result<(), Failure> {
    let state = options.state.clone().unwrap_or_else(|| PathBuf::from(state));
    let copied = Copy { from, to, options, state, yes: context.yes }.run().await?;
    context.output.print(&copied)
}

/// The result of a copy or of a dry run.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Copied {
    from: String,
    to: String,
    prefix: String,
    revision: i64,
    keys: u64,
    bytes: u64,
    leased_keys_left_out: u64,
    leased_bytes_left_out: u64,
    target_keys_before: u64,
    dry_run: bool,
    resumed: bool,
    blake3: Option<String>,
}

impl Report for Copied {
    fn table(&self) -> String {
        let hash = self.blake3.clone().unwrap_or_else(|| "not compared (dry run)".to_owned());
        facts(&[
            ("from", self.from.clone()),
            ("to", self.to.clone()),
            ("prefix", self.prefix.clone()),
            ("revision", self.revision.to_string()),
            ("keys", self.keys.to_string()),
            ("bytes", self.bytes.to_string()),
            (
                "left out, with a lease",
                format!("{} keys, {} bytes", self.leased_keys_left_out, self.leased_bytes_left_out),
            ),
            ("target had", format!("{} keys", self.target_keys_before)),
            ("blake3 of both", hash),
        ])
    }
}
