//! Runs verbs of `roostctl` inside a node, for the web console.
//!
//! Only the verbs and options of `VERBS` exist here. None of them reads a file or names an address, so a caller
//! reaches nothing but the node's services, which check its role.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use serde::Deserialize;
use tokio::runtime::Handle;

use super::connect::Dialer;
use super::exit::{Failure, one_line};
use super::login::Login;
use super::output::{self, Output};
use super::*;

pub use super::session::Secured as Services;

/// A page asks again soon, and must not collect calls that wait for a leader.
const READ: Duration = Duration::from_secs(3);
/// Enough for a backup's verification, or for the check of an undrop's files.
const ACTION: Duration = Duration::from_secs(60);

/// Each verb, with its options and its timeout.
const VERBS: &[(&str, &[&str], Duration)] = &[
    ("alarm disarm", &["kind", "node"], ACTION),
    ("alarm list", &[], READ),
    ("backup list", &[], READ),
    ("backup now", &[], ACTION),
    ("backup verify", &[], ACTION),
    ("broadcast list", &[], READ),
    ("call list", &["all", "method", "minutes", "user"], READ),
    ("channel list", &[], READ),
    ("cluster status", &[], READ),
    ("collection describe", &["db"], READ),
    ("collection undrop", &["db", "id"], ACTION),
    ("collection-snapshot create", &["db"], ACTION),
    ("collection-snapshot drop", &["db"], ACTION),
    ("collection-snapshot jobs", &["after"], READ),
    ("collection-snapshot list", &["after", "collection", "db"], READ),
    ("collection-snapshot restore", &["as", "db"], ACTION),
    ("compaction run", &["db"], ACTION),
    ("config diff", &[], READ),
    ("config set", &[], ACTION),
    ("config show", &[], READ),
    ("config unset", &[], ACTION),
    ("event list", &["kind", "last", "stale"], READ),
    ("file-resource list", &[], READ),
    ("file-resource remove", &[], ACTION),
    ("gc list", &[], READ),
    ("gc pause", &["minutes"], ACTION),
    ("gc release", &[], ACTION),
    ("gc resume", &["collection", "ticket"], ACTION),
    ("gc run", &["dry-run"], ACTION),
    ("grant explain", &["collection", "database"], READ),
    ("grant list", &[], READ),
    ("import-job abort", &[], ACTION),
    ("import-job commit", &[], ACTION),
    ("import-job list", &["after"], READ),
    ("index list", &["after", "collection", "db", "state"], READ),
    ("leader transfer", &[], ACTION),
    ("load list", &["unfinished"], READ),
    ("load plan", &["db"], READ),
    ("load release", &["db"], ACTION),
    ("load start", &["db"], ACTION),
    ("node drain", &["undo"], ACTION),
    ("node freeze", &["undo"], ACTION),
    ("node list", &["stale"], READ),
    ("node recoveries", &[], READ),
    ("operator list", &[], READ),
    ("problems", &["cached"], READ),
    ("quota describe", &[], READ),
    ("replica list", &["db"], READ),
    ("segment explain", &[], READ),
    ("segment list", &["after", "collection", "db"], READ),
    ("storage list", &["limit", "match", "offset", "sort"], READ),
    ("task cancel", &[], ACTION),
    ("task list", &["after"], READ),
    ("user list", &[], READ),
];

/// A command line in parts, so that no value can pass for an option.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Line {
    /// The noun and its verb, such as `load start`.
    pub verb: String,
    /// By their long names. A switch has no value.
    pub options: BTreeMap<String, Option<String>>,
    pub arguments: Vec<String>,
}

/// What a command has printed, and how it has ended.
#[derive(Debug)]
pub struct Outcome {
    /// The documents of `-o json`. A command may print one and still fail.
    pub documents: Vec<String>,
    /// What would go to stderr.
    pub notes: Vec<String>,
    pub error: Option<String>,
    pub exit_code: u8,
}

/// Runs a command as if with `--yes`, and blocks the thread meanwhile. `node` names the node in messages.
pub fn run(line: &Line, node: &str, services: Services, runtime: &Handle) -> Outcome {
    let (output, captured) = Output::capturing();
    let (ended, notes) = output::keeping_notes(|| {
        let dialer = Dialer::local(node, services, line.timeout()?);
        let context = Context { dialer, login: Login::default(), output, yes: true };
        runtime.block_on(start(&context, line)?)
    });
    let exit_code = ended.as_ref().err().map_or(0, Failure::exit_code);
    Outcome { documents: captured.take(), notes, error: ended.err().map(|failure| failure.to_string()), exit_code }
}

type Running<'a> = LocalBoxFuture<'a, Result<(), Failure>>;

/// Parses only the noun that is used. Building all of the command line would take longer than most calls.
fn start<'a>(context: &'a Context, line: &Line) -> Result<Running<'a>, Failure> {
    Ok(match line.verb.split(' ').next().unwrap_or_default() {
        "alarm" => alarm::run(context, line.verb()?).boxed_local(),
        "backup" => backup::run(context, line.verb()?).boxed_local(),
        "broadcast" => broadcast::run(context, line.verb()?).boxed_local(),
        "call" => call::run(context, line.verb()?).boxed_local(),
        "channel" => channel::run(context, line.verb()?).boxed_local(),
        "cluster" => cluster::run(context, line.verb()?).boxed_local(),
        "collection" => collection::run(context, line.verb()?).boxed_local(),
        "collection-snapshot" => collection_snapshot::run(context, line.verb()?).boxed_local(),
        "compaction" => compaction::run(context, line.verb()?).boxed_local(),
        "config" => config::run(context, line.verb()?).boxed_local(),
        "event" => event::run(context, line.verb()?).boxed_local(),
        "file-resource" => file_resource::run(context, line.verb()?).boxed_local(),
        "gc" => gc::run(context, line.verb()?).boxed_local(),
        "grant" => grant::run(context, line.verb()?).boxed_local(),
        "import-job" => import_job::run(context, line.verb()?).boxed_local(),
        "index" => index::run(context, line.verb()?).boxed_local(),
        "leader" => leader::run(context, line.verb()?).boxed_local(),
        "load" => load::run(context, line.verb()?).boxed_local(),
        "node" => node::run(context, line.verb()?).boxed_local(),
        "operator" => operator::run(context, line.verb()?).boxed_local(),
        "problems" => problems::run(context, line.noun()?).boxed_local(),
        "quota" => quota::run(context, line.verb()?).boxed_local(),
        "replica" => replica::run(context, line.verb()?).boxed_local(),
        "segment" => segment::run(context, line.verb()?).boxed_local(),
        "storage" => storage::run(context, line.verb()?).boxed_local(),
        "task" => task::run(context, line.verb()?).boxed_local(),
        "user" => user::run(context, line.verb()?).boxed_local(),
        _ => return Err(line.unknown()),
    })
}

impl Line {
    /// Fails unless the verb and all options are permitted.
    fn timeout(&self) -> Result<Duration, Failure> {
        let (verb, options, timeout) =
            VERBS.iter().find(|(verb, ..)| *verb == self.verb).ok_or_else(|| self.unknown())?;
        match self.options.keys().find(|name| !options.contains(&name.as_str())) {
            Some(name) => Err(Failure::Usage(format!("`{verb}` has no option --{} in the console", one_line(name)))),
            None => Ok(*timeout),
        }
    }

    fn unknown(&self) -> Failure {
        Failure::Usage(format!("`{}` is no command of the console", one_line(&self.verb)))
    }

    fn words(&self) -> Vec<String> {
        let option = |(name, value): (&String, &Option<String>)| match value {
            Some(value) => format!("--{name}={value}"),
            None => format!("--{name}"),
        };
        let mut words: Vec<String> = self.verb.split(' ').map(str::to_owned).collect();
        words.extend(self.options.iter().map(option));
        words.push("--".to_owned());
        words.extend(self.arguments.iter().cloned());
        words
    }

    /// Parses the line of a noun that has verbs.
    fn verb<T: Subcommand>(&self) -> Result<T, Failure> {
        T::from_arg_matches(&self.matches(T::augment_subcommands)?).map_err(usage)
    }

    /// Parses the line of a noun that is a command by itself.
    fn noun<T: Args>(&self) -> Result<T, Failure> {
        T::from_arg_matches(&self.matches(T::augment_args)?).map_err(usage)
    }

    fn matches(&self, define: fn(clap::Command) -> clap::Command) -> Result<clap::ArgMatches, Failure> {
        define(clap::Command::new("roostctl")).try_get_matches_from(self.words()).map_err(usage)
    }
}

/// Keeps the complaint, without the usage that follows it.
fn usage(error: clap::Error) -> Failure {
    let text = error.to_string();
    let complaint = text.split("\n\n").next().unwrap_or_default();
    Failure::Usage(one_line(complaint.trim_start_matches("error: ")))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn line(verb: &str, options: &[(&str, &str)], arguments: &[&str]) -> Line {
        let options = options.iter().map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned()))).collect();
        Line { verb: verb.to_owned(), options, arguments: arguments.iter().map(|word| (*word).to_owned()).collect() }
    }

    #[test]
    fn all_verbs_and_options_exist_and_none_takes_a_path_or_a_variable() {
        let root = Cli::command();
        for (verb, options, _) in VERBS {
            let command = verb.split(' ').fold(&root, |command, word| command.find_subcommand(word).expect(verb));
            let option = |name: &&str| command.get_arguments().find(|one| one.get_long() == Some(name)).expect(name);
            for reachable in options.iter().map(option).chain(command.get_positionals()) {
                assert!(reachable.get_value_parser().type_id() != std::any::TypeId::of::<PathBuf>(), "{verb}");
            }
            // The variables would be those of the server.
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
            assert_eq!(refused.timeout().unwrap_err().exit_code(), 2, "{refused:?}");
        }
    }

    #[test]
    fn a_value_never_becomes_an_option() {
        let parsed = line("backup verify", &[], &["--config=/etc/passwd"]).verb().unwrap();
        let backup::Command::Verify { name, files } = parsed else { panic!("{parsed:?}") };
        assert_eq!((name.as_deref(), files.are_given()), (Some("--config=/etc/passwd"), false));
        let parsed = line("load release", &[("db", "--help")], &["a b"]).verb().unwrap();
        let load::Command::Release(of) = parsed else { panic!("{parsed:?}") };
        assert_eq!((of.place.db.as_str(), of.collection.as_str()), ("--help", "a b"));
    }
}
