//! Tests the command line as operators type it.

#[path = "../../tests/it/manual/page.rs"]
#[allow(dead_code, reason = "the other tests of the manual use more of it")]
mod page;

use std::collections::{BTreeMap, BTreeSet};

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command, CommandFactory};
use page::{assert_generated, assert_no_mismatches, is_placeholder, pages, replace_generated_tail, words};
use roost_admin::testing;

use super::*;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(std::iter::once("roostctl").chain(line.split_whitespace()))
}

#[test]
fn the_command_tree_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn every_documented_verb_parses() {
    let address = "--peer h:1 --client h:2 --internal h:3";
    let member = "--member id=1,peer=h:1,client=h:2,internal=h:3";
    for line in [
        "cluster status",
        "cluster health --allow-degraded",
        "cluster recover --data-dir d",
        "cluster recover --config f",
        &format!("cluster init {member}"),
        "call list --minutes 5 --method Search --user ann --all",
        "member list",
        &format!("member add 4 {address}"),
        "member promote 4",
        "member remove 4 --yes",
        &format!("member replace 3 4 {address} -y"),
        "leader show -o json",
        "leader transfer",
        "leader transfer 2",
        "snapshot save /tmp/f --force",
        &format!("snapshot restore f --data-dir d --node-id 1 {member} {member}"),
        "snapshot status",
        "snapshot status /tmp/f",
        "snapshot trigger",
        "tso now",
        "tso decode 463293132486213674",
        "tso decode 0xff",
        "state hash --all",
        "log tail -n 5 -f",
        "log tail --from 0",
        "log level roost_raft=debug --for 10m --node 2",
        "log level --reset",
        "config show quota --changed --node 2",
        "config diff",
        "config set limits.max_partitions=8 proxy.maxShardNum=4",
        "config unset log.level --milvus",
        "alarm list",
        "alarm disarm --kind NOSPACE --node 1",
        "db list",
        "db describe a",
        "db create a --property k=v --property database.max.collections=3",
        "db alter a --set k=v --set l=",
        "db alter a --unset k",
        "db drop a -y",
        "collection list --db a",
        "collection describe c --db a",
        "collection history c --db a --no-flush",
        "collection restore c --at 10m --dry-run",
        "collection restore c --at 2026-01-02T15:04:05+01:00 --as d --db a --to-db b --wait-timeout 5m",
        "ceiling set a --history 7d",
        "ceiling unset a history",
        "collection drop c",
        "partition list c",
        "partition describe c p --db a",
        "partition create c p",
        "partition drop c p --yes",
        "alias list",
        "alias list --collection c --db a",
        "alias describe x",
        "alias create x --collection c",
        "alias alter x --collection c",
        "alias drop x",
        "node list --role streamingnode",
        "node describe 3",
        "node drain 3",
        "node drain 3 --undo",
        "node freeze 3 4 --undo -o json",
        "collection create c --schema f --shards 2 --consistency Strong --property a=b --if-revision 0",
        "collection alter c --set a=b --if-revision 7 --db d",
        "collection alter c --unset a",
        "collection drop c -y --if-revision 7",
        "completion bash",
        "user list",
        "user describe alice",
        "user create alice --password-file f --description d",
        "user password alice",
        "user drop alice -y",
        "role list -o json",
        "role describe r",
        "role create r --description d",
        "role drop r --force -y",
        "role grant r alice",
        "role revoke r alice",
        "segment list",
        // L0 segments have partition id -1.
        "segment list --after -1.471394010447596686",
        "segment list --collection c --partition p --state flushed --limit 5 --after 6.7 --db d",
        "segment show 7",
        "segment explain 7 -o json",
        "index list --collection c --state building",
        "index show c v --db d",
        "index explain c v",
        "index replace c v --type HNSW --param M=16 --wait",
        "index cancel-replace c v --db d",
        "compaction list --collection c --state running",
        "compaction list --requested",
        "compaction show 7",
        "task list --collection c --state running",
        "task cancel 7",
        "storage list --db d --match book --sort Rows --offset 100 --limit 5",
        "compaction run c --partition p --deletes",
        "compaction run c --cluster --db d",
        "import-job list --state failed",
        "import-job show 7",
        "import-job abort 7 -y",
        "gc list",
        "gc show 7",
        "gc run",
        "gc run --dry-run --wait",
        "gc pause --collection c --ticket t --minutes 5",
        "gc resume",
        "gc release -y",
        "gc release --adopt -y",
        "broadcast list --finished --after 7",
        "broadcast show 7",
        "broadcast cancel 7",
        "quota list",
        "quota describe -o json",
        "grant list --role r",
        "grant add r Search --database d --collection c",
        "grant remove r Search -y",
        "grant condition r Search --type Collection true",
        "grant explain alice Search --database d --collection c --address 10.0.0.1",
        "import etcd --endpoints a:1,b:2 --prefix by-dev",
        "import etcd --endpoints a:1 --to c:3,d:4 --prefix p --dry-run --overwrite --state f --restart",
        "export etcd --endpoints a:1 --from c:3 --prefix p --user u --password w",
        "import milvus --etcd a:1,https://b:2 --root-path r --dry-run --etcd-user u --etcd-password-file f",
        "import milvus --snapshot f --yes",
        "import milvus --status",
        "import milvus --abort -y",
        "export milvus --etcd a:1 --dry-run --etcd-cacert a --etcd-cert c --etcd-key k",
    ] {
        assert!(parse(line).is_ok(), "{line}: {}", parse(line).unwrap_err());
    }
}

#[test]
fn wrong_usage_is_refused() {
    for line in [
        "",
        "cluster",
        "cluster init",
        "cluster recover",
        "cluster statu",
        "member add 0 --peer h:1 --client h:2 --internal h:3",
        "member add 4 --peer h:1",
        "member promote x",
        "tso decode -- -1",
        "log tail --from 3 -n 5",
        "db create a --property k",
        "db alter a",
        "db alter a --set k=v --unset k",
        "node list --role coord",
        "node freeze",
        "node drain",
        "node describe 0",
        "node drain 0",
        "node freeze 3 0",
        "segment list --partition p",
        "segment list --state lost",
        "segment list --limit 0",
        "segment explain",
        "index show c",
        "compaction run",
        "compaction run c --deletes --cluster",
        "gc pause --minutes 0",
        "alias create x",
        "collection create c",
        "collection create c --schema f --consistency Customized",
        "collection alter c",
        "collection restore c --at 10m",
        "collection restore c --as d",
        "collection restore c --at 10 --as d",
        "ceiling set a --history 7",
        "collection drop c --if-revision -1",
        "partition create c",
        "completion klingon",
        "import etcd --prefix by-dev",
        "import etcd --endpoints ftp://a:1 --prefix by-dev",
        "export etcd --endpoints a:1 --prefix p --user u",
        "import milvus",
        "import milvus --etcd a:1 --snapshot f",
        "import milvus --snapshot f --etcd-user u",
        "import milvus --abort --dry-run",
        "import milvus --etcd a:1 --etcd-cacert a --etcd-cert c",
        "export milvus --dry-run",
        "cluster status -o xml",
        "cluster status --endpoint nowhere",
        "cluster status --timeout 0",
    ] {
        let error = parse(line).err().unwrap_or_else(|| panic!("'{line}' was accepted"));
        assert!(error.use_stderr(), "{line}");
    }
}

#[test]
fn values_are_taken_as_people_type_them() {
    for line in [
        "collection create c --schema f --consistency strong --timeout 5m -o JSON",
        "cluster status --endpoint http://a:1/",
        "cluster init --member ID=1,Peer=h:1,client=http://h:2,internal=h:3/,",
        "node list --role QueryNode",
        "gc pause --minutes 2h",
        "completion Bash",
        "backup list --milvus-config d",
        "backup verify --config f --milvus-config d",
        "backup restore --config f --milvus-config d",
        "snapshot restore f --milvus-config d",
        "cluster recover --milvus-config d",
    ] {
        assert!(parse(line).is_ok(), "{line}: {}", parse(line).unwrap_err());
    }
    for (line, sent) in [
        ("segment list --state Flushed", r#"state: Some("flushed")"#),
        ("event list --kind NODE,Load", r#"kind: ["node", "load"]"#),
        ("gc pause --minutes 5", "length: 300s"),
        ("grant condition r Search --type global true", r#"object_type: "Global""#),
    ] {
        let parsed = format!("{:?}", parse(line).unwrap().noun);
        assert!(parsed.contains(sent), "{parsed}");
    }
}

#[test]
fn every_choice_of_words_ignores_the_case() {
    let mut commands = vec![Cli::command()];
    while let Some(command) = commands.pop() {
        for arg in command.get_arguments().filter(|arg| arg.get_action().takes_values()) {
            let is_choice = !arg.get_possible_values().is_empty();
            assert!(!is_choice || arg.is_ignore_case_set(), "{} {}", command.get_name(), arg.get_id());
        }
        commands.extend(command.get_subcommands().cloned());
    }
}

#[test]
fn a_password_in_an_address_is_not_printed() {
    let mut error = parse("cluster status --endpoint http://root:hunter2@a:1").unwrap_err();
    option::hide_credentials(&mut error);
    let text = error.to_string();
    assert!(text.contains("***@a:1") && text.contains("without a user") && !text.contains("hunter2"), "{text}");
}

#[test]
fn options_stand_before_or_after_the_command() {
    let before = parse("--endpoint a:1 --endpoint b:2 --timeout 3s -o json cluster status").unwrap();
    let after = parse("cluster status -o json --timeout 3s --endpoint a:1,b:2").unwrap();
    for cli in [before, after] {
        let endpoints: Vec<String> = cli.connect.endpoints.iter().map(ToString::to_string).collect();
        assert_eq!(endpoints, ["a:1", "b:2"]);
        assert_eq!((cli.connect.timeout.as_secs(), cli.format, cli.yes), (3, OutputFormat::Json, false));
    }
}

#[test]
fn help_documents_exit_codes_and_json() {
    let help = Cli::command().render_long_help().to_string();
    assert!(help.contains("4  the cluster has no leader"), "{help}");
    for noun in Cli::command().get_subcommands() {
        for verb in noun.get_subcommands() {
            let after = verb.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(after.contains("JSON: "), "{} {} does not document its JSON", noun.get_name(), verb.get_name());
        }
    }
}

#[test]
fn destructive_commands_without_a_terminal_need_yes() {
    // A developer's terminal would show a prompt; a test runner has none.
    if std::io::IsTerminal::is_terminal(&std::io::stdin()) {
        return;
    }
    // No node listens there: a command that prompts after connecting would end with another code.
    let dialer = CtlDialer::new(
        &parse("--endpoint 127.0.0.1:1 --timeout 50ms cluster status").unwrap().connect,
        &Default::default(),
    );
    let ctx = Context {
        dialer,
        login: Default::default(),
        output: Printer::capturing(crate::output::OutputFormat::Json).0,
        yes: false,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for line in [
        "member remove 3",
        "member replace 3 4 --peer h:1 --client h:2 --internal h:3",
        "alarm disarm",
        "db drop a",
        "collection drop c",
        "partition drop c p",
        "alias drop x",
        "import-job abort 7",
        "gc release",
    ] {
        let outcome = runtime.block_on(async {
            match parse(line).unwrap().noun {
                Noun::Member(command) => member::run(&ctx, command).await,
                Noun::Alarm(command) => alarm::run(&ctx, command).await,
                Noun::Db(command) => db::run(&ctx, command).await,
                Noun::Collection(command) => collection::run(&ctx, command).await,
                Noun::Partition(command) => partition::run(&ctx, command).await,
                Noun::Alias(command) => alias::run(&ctx, command).await,
                Noun::ImportJob(command) => import_job::run(&ctx, command).await,
                Noun::Gc(command) => gc::run(&ctx, command).await,
                _ => Ok(()),
            }
        });
        assert_eq!(outcome.unwrap_err().exit_code(), 5, "{line}");
    }
}

/// Runs one line against these endpoints and returns its exit code.
async fn exit_code(endpoints: &str, line: &str) -> u8 {
    let cli = parse(&format!("--endpoint {endpoints} --timeout 1s -o json {line}")).unwrap();
    execute(cli, Arc::new(|_| Ok(()))).await.map_or_else(|failure| failure.exit_code(), |()| 0)
}

#[tokio::test]
async fn verbs_reach_a_node_behind_a_dead_endpoint() {
    let node = testing::MemoryNode::new_leader();
    let endpoints = format!("127.0.0.1:1,{}", testing::serve(node.clone()).await);
    let address = "--peer h:41 --client h:42 --internal h:43";
    for line in [
        "cluster status",
        "member list",
        "leader show",
        "snapshot status",
        "snapshot trigger",
        "tso now",
        "state hash",
        "log tail -n 3",
        "alarm list",
        "alarm disarm --yes",
        &format!("member add 4 {address}"),
        "member promote 4",
        "member remove 4 --yes",
        &format!("member replace 3 5 {address} --yes"),
        "leader transfer 2",
    ] {
        assert_eq!(exit_code(&endpoints, line).await, 0, "{line}");
    }
    // Node 1 is no longer the leader, and its peers do not answer.
    assert_eq!(exit_code(&endpoints, "cluster health").await, 6);
    assert_eq!(exit_code(&endpoints, "state hash --all").await, 1);
    assert_eq!(exit_code(&endpoints, "member promote 77").await, 4);
    node.change(|status| status.leader = None);
    assert_eq!(exit_code(&endpoints, "leader show").await, 4);
    assert_eq!(exit_code(&endpoints, "leader transfer --timeout 300ms").await, 4);
    assert_eq!(exit_code("127.0.0.1:1", "leader show").await, 3);
}

#[tokio::test]
async fn a_snapshot_is_saved_once() {
    let node = testing::MemoryNode::new_leader();
    let endpoint = testing::serve(node).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    let line = format!("snapshot save {}", file.display());
    assert_eq!(exit_code(&endpoint, &line).await, 0);
    assert!(std::fs::metadata(&file).unwrap().len() > 2_500_000);
    assert_eq!(exit_code(&endpoint, &format!("snapshot status {}", file.display())).await, 0);
    std::fs::write(dir.path().join("other"), "not a snapshot").unwrap();
    assert_eq!(exit_code(&endpoint, &format!("snapshot status {}/other", dir.path().display())).await, 1);
    std::fs::remove_file(dir.path().join("other")).unwrap();
    assert_eq!(exit_code(&endpoint, &line).await, 1);
    assert_eq!(exit_code(&endpoint, &format!("{line} --force")).await, 0);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn completion_covers_every_noun() {
    use clap_complete::Shell;
    for shell in [Shell::Bash, Shell::Elvish, Shell::Fish, Shell::PowerShell, Shell::Zsh] {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Cli::command(), "roostctl", &mut script);
        let script = String::from_utf8(script).unwrap();
        for noun in Cli::command().get_subcommands() {
            assert!(script.contains(noun.get_name()), "the completion for {shell} lacks {}", noun.get_name());
        }
    }
}

#[test]
fn command_lines_of_the_manual_parse() {
    let programs = BTreeMap::from([("roostctl", Cli::command()), ("roostd", roost_config::RoostdArgs::command())]);
    let mut wrong = Vec::new();
    let mut seen = 0;
    for page in pages() {
        for (complete, line) in page.commands() {
            let words = words(&line.replace("scripts/cluster ctl ", "roostctl "));
            let Some(program) = words.first().and_then(|path| programs.get(path.rsplit('/').next()?)) else { continue };
            if words.get(1).is_some_and(|word| is_placeholder(word)) {
                continue;
            }
            seen += 1;
            // In the manual's prose, a command may appear without its arguments.
            let is_allowed = |kind| match kind {
                ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
                ErrorKind::MissingRequiredArgument | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => !complete,
                _ => false,
            };
            if let Err(error) = program.clone().try_get_matches_from(&words)
                && !is_allowed(error.kind())
            {
                wrong.push(format!("{}: {line}: {error}", page.name()));
            }
        }
    }
    assert!(seen > 50, "{seen}");
    assert_no_mismatches(wrong);
}

#[test]
fn the_help_lists_every_command_in_one_group() {
    let mut program = help::group_commands(Cli::command());
    let help = program.render_help().to_string();
    let lines = help.split("\n\n").filter(|part| part.starts_with("Commands to")).flat_map(|part| part.lines().skip(1));
    let mut shown: Vec<&str> = lines.filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(shown, help::GROUPS.map(|(_, names)| names).concat());
    let mut all: Vec<&str> =
        program.get_subcommands().filter(|sub| !sub.is_hide_set()).map(Command::get_name).collect();
    shown.sort_unstable();
    all.sort_unstable();
    assert_eq!(shown, all);
    assert!(help.contains("--endpoint") && help.contains("Exit codes:"), "{help}");
}

/// Returns a help text as Markdown. Only the parts outside backticks need escapes.
fn markdown(text: impl ToString) -> String {
    let escaped = |part: &str| part.replace('<', "\\<").replace('*', "\\*");
    let text = text.to_string();
    let parts = text.split('`').enumerate().map(|(at, part)| if at % 2 == 0 { escaped(part) } else { part.to_owned() });
    parts.collect::<Vec<_>>().join("`")
}

/// Returns `--db DATABASE`, `--force` or `NAME...`.
fn format_arg(arg: &Arg) -> String {
    let value = arg.get_value_names().filter(|_| arg.get_action().takes_values()).map(|names| names.join(" "));
    let more = if arg.is_positional() && matches!(arg.get_action(), ArgAction::Append) { "..." } else { "" };
    let short = arg.get_short().map(|v| format!("-{v},"));
    let long = arg.get_long().map(|v| format!("--{v}"));
    [short, long, value].into_iter().flatten().collect::<Vec<_>>().join(" ") + more
}

/// An option that this many commands have, with the same text, is explained once for all of them.
const SHARED_OPTION_COMMANDS_MIN: usize = 4;

/// The explanation of an argument.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    /// `--db` or `NAME`.
    name: String,
    line: String,
}

/// A command without subcommands.
struct Entry {
    name: String,
    /// The name with the required and the positional arguments.
    usage: String,
    about: String,
    items: Vec<Item>,
}

fn item(arg: &Arg) -> Item {
    let mut notes = Vec::from_iter(arg.get_help().map(markdown));
    let choices: Vec<String> = arg.get_possible_values().iter().map(|v| v.get_name().to_owned()).collect();
    if arg.get_action().takes_values() && !choices.is_empty() {
        notes.push(format!("One of {}", choices.join(", ")));
    }
    notes.extend(arg.get_default_values().iter().map(|v| format!("Default: `{}`", v.to_string_lossy())));
    notes.extend(arg.get_env().map(|v| format!("Variable: `{}`", v.to_string_lossy())));
    let name = arg.get_long().map_or_else(|| format_arg(arg), |long| format!("--{long}"));
    Item { name, line: format!("- `{}` {}", format_arg(arg), notes.join(". ")).trim_end().to_owned() }
}

/// Returns an item for each option, and for each other argument that has a help text.
fn items(command: &Command) -> Vec<Item> {
    let has_item = |arg: &&Arg| !arg.is_hide_set() && (!arg.is_positional() || arg.get_help().is_some());
    command.get_arguments().filter(has_item).map(item).collect()
}

fn format_items<'a>(items: impl IntoIterator<Item = &'a Item>, indent: &str) -> String {
    items.into_iter().map(|item| format!("{indent}{}\n", item.line)).collect()
}

/// Returns an entry for each command at or below this one.
fn entries(prefix: &str, command: &Command) -> Vec<Entry> {
    let name = format!("{prefix}{}", command.get_name());
    if command.has_subcommands() {
        return entries_below(&format!("{name} "), command);
    }
    let shown = |arg: &Arg| {
        if arg.is_required_set() {
            Some(format!(" {}", format_arg(arg)))
        } else {
            arg.is_positional().then(|| format!(" [{}]", format_arg(arg)))
        }
    };
    let arguments: String = command.get_arguments().filter_map(shown).collect();
    let usage = format!("{name}{arguments}");
    vec![Entry { name, usage, about: markdown(command.get_about().unwrap()), items: items(command) }]
}

fn entries_below(prefix: &str, command: &Command) -> Vec<Entry> {
    command.get_subcommands().filter(|sub| !sub.is_hide_set()).flat_map(|sub| entries(prefix, sub)).collect()
}

fn shared_options(entries: &[Entry]) -> BTreeSet<&Item> {
    let options = || entries.iter().flat_map(|entry| &entry.items).filter(|item| item.name.starts_with("--"));
    options().filter(|item| options().filter(|other| other == item).count() >= SHARED_OPTION_COMMANDS_MIN).collect()
}

/// Shared options are only named. So are several arguments that one of the `earlier` commands has explained.
fn format_entry(entry: &Entry, earlier: &[Entry], shared: &BTreeSet<&Item>) -> String {
    let (named, mut own): (Vec<&Item>, Vec<&Item>) = entry.items.iter().partition(|item| shared.contains(*item));
    let options: String = named.iter().map(|item| format!(" [{}]", item.name)).collect();
    let mut text = format!("- **`{}{options}`** {}\n", entry.usage, entry.about);
    if let Some(other) = earlier.iter().find(|other| own.iter().filter(|item| other.items.contains(item)).count() > 1) {
        let same = own.iter().filter(|item| other.items.contains(item));
        let names: Vec<String> = same.map(|item| format!("`{}`", item.name)).collect();
        text += &format!("  - {} as for `{}`\n", names.join(", "), other.name);
        own.retain(|item| !other.items.contains(item));
    }
    text + &format_items(own, "  ")
}

fn format_entries(entries: &[Entry], shared: &BTreeSet<&Item>) -> String {
    entries.iter().enumerate().map(|(position, entry)| format_entry(entry, &entries[..position], shared)).collect()
}

#[test]
fn the_manual_has_every_command() {
    let program = Cli::command();
    let server = roost_config::RoostdArgs::command();
    let all = entries_below("", &program);
    let shared = shared_options(&all);
    let mut text = format!("\n## Options of all commands\n\n{}", format_items(&items(&program), ""));
    text += "\n## Options of several commands\n\nA command that takes one of these names it in brackets.\n\n";
    text += &format_items(shared.iter().copied(), "");
    text += &format!("\n## Exit codes\n\n```text\n{}\n```\n", exit::EXIT_CODES);
    for (task, names) in help::GROUPS {
        let commands = names.iter().map(|name| program.find_subcommand(name).unwrap());
        let group: Vec<Entry> = commands.flat_map(|command| entries("", command)).collect();
        text += &format!("\n## Commands to {task}\n\n{}", format_entries(&group, &shared));
    }
    text += &format!("\n## Options and commands of roostd\n\n{}", format_items(&items(&server), ""));
    text += &format_entries(&entries_below("", &server), &BTreeSet::new());
    assert_generated("docs/reference/commands.md", |page| replace_generated_tail(page, &text));
}
