//! Groups the commands in `roostctl --help`. clap supports only a flat list, so the groups go into a help template.

use clap::Command;

/// Each operator task, with the commands that serve it.
pub const GROUPS: [(&str, &[&str]); 9] = [
    ("find out what is wrong", &["problems", "status", "health", "event", "call", "log", "alarm", "debug"]),
    ("run the Roost nodes", &["cluster", "member", "leader", "config", "version"]),
    ("back up, restore and migrate", &["backup", "snapshot", "collection-snapshot", "migrate", "import", "export"]),
    ("control access", &["operator", "user", "role", "grant", "ceiling", "quota", "cert"]),
    ("manage collections", &["db", "collection", "partition", "alias", "index", "import-job", "file-resource"]),
    ("manage segments and files", &["segment", "compaction", "task", "storage", "gc"]),
    ("manage Milvus' nodes and what they serve", &["node", "load", "replica", "group", "channel", "wal", "broadcast"]),
    ("inspect the replicated state", &["doctor", "state", "tso"]),
    ("set up a shell", &["completion"]),
];

/// Returns the program with its commands grouped in the help. Manual pages and completions do not use the template.
pub fn group_commands(program: Command) -> Command {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let width = program.get_subcommands().map(|noun| noun.get_name().len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in GROUPS {
        template += &format!("\n{header}Commands to {task}:{header:#}\n");
        for noun in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let name = noun.get_name();
            let about = noun.get_about().unwrap_or_default();
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}
