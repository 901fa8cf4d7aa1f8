//! Runs `roostctl` commands inside a node, for the web console.
//!
//! Only the commands and options in `ALLOWED_COMMANDS` are available. None of them reads a file or takes an address, so
//! a caller can reach only the node's own services, which check the caller's role.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use serde::Deserialize;
use tokio::runtime::Handle;

use super::connect::CtlDialer;
use super::exit::{CtlError, one_line};
use super::login::CtlLogin;
use super::migration;
use super::output::{self, OutputFormat, Printer};
use super::*;

pub use super::session::AuthChannel;

/// Short, because console pages poll frequently, and calls that wait for a leader must not pile up.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Long enough to verify a backup, or to check the files for an undrop.
const ACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Each allowed command, with its allowed options and its timeout.
const ALLOWED_COMMANDS: &[(&str, &[&str], Duration)] = &[
    ("alarm disarm", &["kind", "node"], ACTION_TIMEOUT),
    ("alarm list", &[], READ_TIMEOUT),
    ("backup list", &[], READ_TIMEOUT),
    ("backup now", &[], ACTION_TIMEOUT),
    ("backup verify", &[], ACTION_TIMEOUT),
    ("broadcast list", &[], READ_TIMEOUT),
    ("call list", &["all", "database", "method", "minutes", "user"], READ_TIMEOUT),
    ("channel list", &[], READ_TIMEOUT),
    ("cluster status", &[], READ_TIMEOUT),
    ("collection describe", &["db"], READ_TIMEOUT),
    ("collection history", &["db", "no-flush"], READ_TIMEOUT),
    ("collection restore", &["as", "at", "db", "dry-run", "no-wait"], ACTION_TIMEOUT),
    ("collection undrop", &["allow-incomplete", "as", "db", "id"], ACTION_TIMEOUT),
    ("collection-snapshot create", &["db"], ACTION_TIMEOUT),
    ("collection-snapshot drop", &["db"], ACTION_TIMEOUT),
    ("collection-snapshot jobs", &["after", "limit"], READ_TIMEOUT),
    ("collection-snapshot list", &["after", "collection", "db"], READ_TIMEOUT),
    ("collection-snapshot restore", &["as", "db"], ACTION_TIMEOUT),
    ("compaction run", &["db"], ACTION_TIMEOUT),
    ("config diff", &[], READ_TIMEOUT),
    ("config set", &[], ACTION_TIMEOUT),
    ("config show", &[], READ_TIMEOUT),
    ("config unset", &[], ACTION_TIMEOUT),
    ("event list", &["collection-id", "kind", "last", "stale"], READ_TIMEOUT),
    ("file-resource list", &[], READ_TIMEOUT),
    ("file-resource remove", &[], ACTION_TIMEOUT),
    ("gc list", &[], READ_TIMEOUT),
    ("gc pause", &["minutes"], ACTION_TIMEOUT),
    ("gc release", &[], ACTION_TIMEOUT),
    ("gc resume", &["collection", "ticket"], ACTION_TIMEOUT),
    ("gc run", &["dry-run"], ACTION_TIMEOUT),
    ("grant explain", &["address", "collection", "database"], READ_TIMEOUT),
    ("grant list", &[], READ_TIMEOUT),
    ("import-job abort", &[], ACTION_TIMEOUT),
    ("import-job commit", &[], ACTION_TIMEOUT),
    ("import-job list", &["after"], READ_TIMEOUT),
    ("index list", &["after", "collection", "db", "state"], READ_TIMEOUT),
    ("leader transfer", &[], ACTION_TIMEOUT),
    ("load list", &["unfinished"], READ_TIMEOUT),
    ("load plan", &["db"], READ_TIMEOUT),
    ("load release", &["db"], ACTION_TIMEOUT),
    ("load start", &["db", "field", "group", "partition", "replicas"], ACTION_TIMEOUT),
    ("migrate status", &[], READ_TIMEOUT),
    ("node drain", &["undo"], ACTION_TIMEOUT),
    ("node freeze", &["undo"], ACTION_TIMEOUT),
    ("node list", &["stale"], READ_TIMEOUT),
    ("node recoveries", &[], READ_TIMEOUT),
    ("operator list", &[], READ_TIMEOUT),
    ("problems", &["cached"], READ_TIMEOUT),
    ("quota describe", &[], READ_TIMEOUT),
    ("replica list", &["db"], READ_TIMEOUT),
    ("segment explain", &[], READ_TIMEOUT),
    ("segment list", &["after", "collection", "db"], READ_TIMEOUT),
    ("storage list", &["limit", "match", "offset", "sort"], READ_TIMEOUT),
    ("task cancel", &[], ACTION_TIMEOUT),
    ("task list", &["after"], READ_TIMEOUT),
    ("user list", &[], READ_TIMEOUT),
    ("wal status", &[], READ_TIMEOUT),
];

/// A structured command line, so that a value can never be mistaken for an option.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CommandLine {
    /// The full command name, such as `load start`, and not just its verb.
    pub verb: String,
    /// The options by long name. A flag has no value.
    pub options: BTreeMap<String, Option<String>>,
    pub arguments: Vec<String>,
}

/// The captured output and exit status of a command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The JSON documents that a read prints with `-o json`. A command may print and still fail.
    pub documents: Vec<String>,
    /// What an action prints for people.
    pub texts: Vec<String>,
    /// The messages that would go to stderr.
    pub notes: Vec<String>,
    pub error: Option<String>,
    pub exit_code: u8,
}

/// Runs a command as if with `--yes`, and blocks the thread meanwhile. `node` names the node in messages.
pub fn run(line: &CommandLine, node: &str, services: AuthChannel, runtime: &Handle) -> CommandOutput {
    let is_action = line.validate().is_ok_and(|timeout| timeout == ACTION_TIMEOUT);
    let (output, captured) = Printer::capturing(if is_action { OutputFormat::Table } else { OutputFormat::Json });
    let (result, notes) = output::capture_notes(|| {
        let dialer = CtlDialer::local(node, services, line.validate()?);
        let ctx = Context { dialer, login: CtlLogin::default(), output, yes: true };
        runtime.block_on(start(&ctx, line)?)
    });
    let exit_code = result.as_ref().err().map_or(0, CtlError::exit_code);
    let (documents, texts) = if is_action { (Vec::new(), captured.take()) } else { (captured.take(), Vec::new()) };
    CommandOutput { documents, texts, notes, error: result.err().map(|err| err.to_string()), exit_code }
}

type CommandFuture<'a> = LocalBoxFuture<'a, Result<(), CtlError>>;

/// Parses and starts the command. Builds only this subcommand's parser, as the whole CLI's is slower than most calls.
fn start<'a>(ctx: &'a Context, line: &CommandLine) -> Result<CommandFuture<'a>, CtlError> {
    Ok(match line.verb.split(' ').next().unwrap_or_default() {
        "alarm" => alarm::run(ctx, line.parse_subcommand()?).boxed_local(),
        "backup" => backup::run(ctx, line.parse_subcommand()?).boxed_local(),
        "broadcast" => broadcast::run(ctx, line.parse_subcommand()?).boxed_local(),
        "call" => call::run(ctx, line.parse_subcommand()?).boxed_local(),
        "channel" => channel::run(ctx, line.parse_subcommand()?).boxed_local(),
        "cluster" => cluster::run(ctx, line.parse_subcommand()?).boxed_local(),
        "collection" => collection::run(ctx, line.parse_subcommand()?).boxed_local(),
        "collection-snapshot" => collection_snapshot::run(ctx, line.parse_subcommand()?).boxed_local(),
        "compaction" => compaction::run(ctx, line.parse_subcommand()?).boxed_local(),
        "config" => config::run(ctx, line.parse_subcommand()?).boxed_local(),
        "event" => event::run(ctx, line.parse_subcommand()?).boxed_local(),
        "file-resource" => file_resource::run(ctx, line.parse_subcommand()?).boxed_local(),
        "gc" => gc::run(ctx, line.parse_subcommand()?).boxed_local(),
        "grant" => grant::run(ctx, line.parse_subcommand()?).boxed_local(),
        "import-job" => import_job::run(ctx, line.parse_subcommand()?).boxed_local(),
        "index" => index::run(ctx, line.parse_subcommand()?).boxed_local(),
        "leader" => leader::run(ctx, line.parse_subcommand()?).boxed_local(),
        "load" => load::run(ctx, line.parse_subcommand()?).boxed_local(),
        "migrate" => migration::live::run(ctx, line.parse_subcommand()?).boxed_local(),
        "node" => node::run(ctx, line.parse_subcommand()?).boxed_local(),
        "operator" => operator::run(ctx, line.parse_subcommand()?).boxed_local(),
        "problems" => problems::run(ctx, line.parse_args()?).boxed_local(),
        "quota" => quota::run(ctx, line.parse_subcommand()?).boxed_local(),
        "replica" => replica::run(ctx, line.parse_subcommand()?).boxed_local(),
        "segment" => segment::run(ctx, line.parse_subcommand()?).boxed_local(),
        "storage" => storage::run(ctx, line.parse_subcommand()?).boxed_local(),
        "task" => task::run(ctx, line.parse_subcommand()?).boxed_local(),
        "user" => user::run(ctx, line.parse_subcommand()?).boxed_local(),
        "wal" => wal::run(ctx, line.parse_subcommand()?).boxed_local(),
        _ => return Err(line.unknown_command()),
    })
}

impl CommandLine {
    /// Checks that the command and all its options are allowed, and returns the command's timeout.
    fn validate(&self) -> Result<Duration, CtlError> {
        let (command, options, timeout) = ALLOWED_COMMANDS
            .iter()
            .find(|(command, ..)| *command == self.verb)
            .ok_or_else(|| self.unknown_command())?;
        match self.options.keys().find(|name| !options.contains(&name.as_str())) {
            Some(name) => {
                Err(CtlError::Usage(format!("`{command}` has no option --{} in the console", one_line(name))))
            }
            None => Ok(*timeout),
        }
    }

    fn unknown_command(&self) -> CtlError {
        CtlError::Usage(format!("`{}` is no command of the console", one_line(&self.verb)))
    }

    fn to_argv(&self) -> Vec<String> {
        let option = |(name, value): (&String, &Option<String>)| match value {
            Some(value) => format!("--{name}={value}"),
            None => format!("--{name}"),
        };
        let mut argv: Vec<String> = self.verb.split(' ').map(str::to_owned).collect();
        argv.extend(self.options.iter().map(option));
        argv.push("--".to_owned());
        argv.extend(self.arguments.iter().cloned());
        argv
    }

    fn parse_subcommand<T: Subcommand>(&self) -> Result<T, CtlError> {
        T::from_arg_matches(&self.matches(T::augment_subcommands)?).map_err(CtlError::from_clap)
    }

    /// Parses the arguments of a command that has no subcommands.
    fn parse_args<T: Args>(&self) -> Result<T, CtlError> {
        T::from_arg_matches(&self.matches(T::augment_args)?).map_err(CtlError::from_clap)
    }

    fn matches(&self, define: fn(clap::Command) -> clap::Command) -> Result<clap::ArgMatches, CtlError> {
        define(clap::Command::new("roostctl")).try_get_matches_from(self.to_argv()).map_err(CtlError::from_clap)
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn line(verb: &str, options: &[(&str, &str)], arguments: &[&str]) -> CommandLine {
        let options = options.iter().map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned()))).collect();
        CommandLine {
            verb: verb.to_owned(),
            options,
            arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
        }
    }

    #[test]
    fn all_verbs_and_options_exist_and_none_takes_a_path_or_a_variable() {
        let root = Cli::command();
        for (verb, options, _) in ALLOWED_COMMANDS {
            let command = verb.split(' ').fold(&root, |command, word| command.find_subcommand(word).expect(verb));
            let option = |name: &&str| command.get_arguments().find(|arg| arg.get_long() == Some(name)).expect(name);
            for reachable in options.iter().map(option).chain(command.get_positionals()) {
                assert!(reachable.get_value_parser().type_id() != std::any::TypeId::of::<PathBuf>(), "{verb}");
            }
            // Environment variables would be read from the server's process.
            assert!(command.get_arguments().all(|argument| argument.get_env().is_none()), "{verb}");
        }
    }

    #[test]
    fn other_verbs_and_options_are_refused() {
        for refused in [
            line("snapshot save", &[], &["/tmp/state"]),
            line("cluster recover", &[], &[]),
            line("cluster", &[], &["recover"]),
            line("backup list", &[("config", "/etc/passwd")], &[]),
            line("event list", &[("follow", "")], &[]),
        ] {
            assert_eq!(refused.validate().unwrap_err().exit_code(), 2, "{refused:?}");
        }
    }

    #[test]
    fn a_value_never_becomes_an_option() {
        let parsed = line("backup verify", &[], &["--config=/etc/passwd"]).parse_subcommand().unwrap();
        let backup::Command::Verify { name, files } = parsed else { panic!("{parsed:?}") };
        assert_eq!((name.as_deref(), files.is_set()), (Some("--config=/etc/passwd"), false));
        let parsed = line("load release", &[("db", "--help")], &["a b"]).parse_subcommand().unwrap();
        let load::Command::Release(target) = parsed else { panic!("{parsed:?}") };
        assert_eq!((target.scope.db.as_str(), target.collection.as_str()), ("--help", "a b"));
    }
}
