//! Checks the manual against the program: scripts and their options, settings and their defaults, ports, links, files
//! and figures. `src/ctl/tests.rs` parses the command lines, and `rows/manual.rs` runs those in the command reference.

#[allow(dead_code, reason = "the tests of the two programs use the rest")]
pub mod page;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use roost::config::milvus_keys::{self, KeyEffect, KeySpec};
use roost::config::{Config, ConfigError, RoostdArgs, SettingScope};
use serde_json::Value;

use page::{Page, assert_generated, assert_no_mismatches, is_placeholder, pages, root, words};

const SETTINGS: &str = "docs/reference/settings.md";
/// Milvus settings, and Milvus' configuration file, whose names look like Roost settings.
const MILVUS_NAMES: [&str; 5] =
    ["etcd.auth", "etcd.auth.enabled", "etcd.auth.password", "etcd.endpoints", "milvus.yaml"];
/// The repository's top-level directories. A word that begins with one of them is a path.
const TOP_DIRS: [&str; 7] = [".cargo/", "docs/", "proto/", "raft/", "scripts/", "src/", "tests/"];

#[test]
fn command_lines_are_split_as_a_shell_does() {
    assert_eq!(words("A=1 b --c 'd e' \"f\" # g"), ["b", "--c", "d e", "f"]);
    assert_eq!(words("a '' x#y > z"), ["a", "", "x#y"]);
}

#[test]
fn scripts_have_the_options_that_are_named() {
    let mut wrong = Vec::new();
    let mut usages = BTreeMap::new();
    for page in pages() {
        for (_, line) in page.commands() {
            let words = words(&line);
            let Some(script) = words.first().filter(|word| word.starts_with("scripts/") && !word.contains('.')) else {
                continue;
            };
            if script.starts_with("scripts/lib") || script.starts_with("scripts/deploy") {
                continue;
            }
            let usage = usages.entry(script.clone()).or_insert_with(|| usage(script));
            let args = words.iter().skip(1).take_while(|word| *word != "ctl");
            let is_number = |word: &str| word.split('.').all(|part| part.parse::<u64>().is_ok());
            for word in args.filter(|word| !is_placeholder(word) && !is_number(word)) {
                if !usage.contains(word.split_once('=').map_or(word.as_str(), |(option, _)| option)) {
                    wrong.push(format!("{}: {line}: no `{word}` in its usage", page.name()));
                }
            }
        }
    }
    assert!(usages.len() >= 5, "{:?}", usages.keys());
    assert_no_mismatches(wrong);
}

/// Returns the words of the script's `--help`.
fn usage(script: &str) -> BTreeSet<String> {
    let output = Command::new("bash").arg(root().join(script)).arg("--help").output().unwrap();
    assert!(output.status.success(), "{script} --help: {output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let mut words: BTreeSet<String> =
        text.split(|c: char| !(c.is_alphanumeric() || c == '-')).map(str::to_owned).collect();
    words.insert("--help".to_owned());
    words
}

/// Returns every setting with its default.
fn defaults() -> BTreeMap<String, Value> {
    fn collect(name: String, value: Value, into: &mut BTreeMap<String, Value>) {
        match value {
            Value::Object(keys) if !keys.is_empty() => {
                for (key, value) in keys {
                    collect(format!("{name}.{key}"), value, into);
                }
            }
            value => _ = into.insert(name, value),
        }
    }
    let config = Config::default();
    let mut found = BTreeMap::new();
    let Value::Object(sections) = serde_json::to_value(&config).unwrap() else { panic!("no sections") };
    for (section, keys) in sections {
        collect(section, keys, &mut found);
    }
    // Secrets are serialized without their values, which are inserted here.
    let security = &config.security;
    let storage = &config.object_storage;
    for (key, secret) in [
        ("security.default_root_password", &security.default_root_password),
        ("object_storage.access_key_id", &storage.access_key_id),
        ("object_storage.secret_access_key", &storage.secret_access_key),
        ("object_storage.gcp_credential", &storage.gcp_credential),
        ("trace.headers", &config.trace.headers),
    ] {
        assert!(found.insert(key.to_owned(), secret.expose().into()).is_some(), "{key}");
    }
    found
}

/// Returns whether the text from the manual means this value. Examples are `256 MiB`, `none` and a text in backticks.
fn denotes(documented: &str, value: &Value) -> bool {
    let plain = documented.trim_matches('`');
    match value {
        Value::Null => plain == "none",
        Value::String(text) if text.is_empty() => plain == "none",
        Value::String(text) => plain == text,
        Value::Number(number) => {
            let (digits, unit) = plain.split_once(' ').unwrap_or((plain, ""));
            let unit = ["", "KiB", "MiB", "GiB"].iter().position(|known| *known == unit);
            let bytes = unit.and_then(|power| Some(digits.parse::<f64>().ok()? * 1024_f64.powi(power as i32)));
            bytes == number.as_f64()
        }
        other => serde_json::from_str::<Value>(plain).is_ok_and(|documented| documented == *other),
    }
}

/// Expands a cell with `a.b`, `.c` to `a.b` and `a.c`.
fn keys(cell: &str) -> Vec<String> {
    let mut keys: Vec<String> = Vec::new();
    for span in cell.split('`').skip(1).step_by(2) {
        let dir = keys.first().and_then(|first| first.rsplit_once('.')).map_or("", |(dir, _)| dir);
        keys.push(if span.starts_with('.') { format!("{dir}{span}") } else { span.to_owned() });
    }
    keys
}

#[test]
fn every_setting_is_listed_with_its_default() {
    let defaults = defaults();
    let mut listed = BTreeSet::new();
    let mut wrong = Vec::new();
    let page = Page::read(Path::new(SETTINGS));
    for (_, row) in page.tables().iter().filter(|(head, _)| head.starts_with(&["Key", "Default"])) {
        let keys = keys(row[0]);
        let values = row[1].split(", ").collect::<Vec<_>>();
        for (position, key) in keys.into_iter().enumerate() {
            // The cell has one value for all keys, or one value for each.
            let documented =
                if values.len() == 1 { values[0] } else { values.get(position).copied().unwrap_or_default() };
            match defaults.get(&key) {
                None => wrong.push(format!("{key} does not exist")),
                Some(value) if !denotes(documented, value) => wrong.push(format!("{key} is {value}, not {documented}")),
                Some(_) => {}
            }
            listed.insert(key);
        }
    }
    wrong.extend(defaults.keys().filter(|key| !listed.contains(*key)).map(|key| format!("{key} is not listed")));
    assert_no_mismatches(wrong);
}

/// Returns whether a key of Milvus gives this setting, or a mapping that contains it.
fn sets(key: &KeySpec, name: &str) -> bool {
    let KeyEffect::Mapped { setting, .. } = key.effect else { return false };
    name == setting || name.starts_with(&format!("{setting}."))
}

/// Fills in a settings row's scopes and Milvus keys from the code. Other lines are returned unchanged.
fn regenerate_row(line: &str) -> String {
    let cells: Vec<&str> = line.split('|').map(str::trim).collect();
    let ["", names, default, _, meaning, _, ""] = cells[..] else { return line.to_owned() };
    let row_keys = keys(names);
    if row_keys.is_empty() {
        return line.to_owned();
    }
    let mut scopes: Vec<&str> = row_keys.iter().map(|key| SettingScope::for_key(key).unwrap().name()).collect();
    scopes.dedup();
    let milvus_keys = row_keys.iter().flat_map(|name| milvus_keys::all().filter(move |key| sets(key, name)));
    let mut milvus_keys: Vec<String> = milvus_keys.map(|key| key.name.replace('*', "\\*")).collect();
    milvus_keys.dedup();
    format!("| {names} | {default} | {} | {meaning} | {} |", scopes.join(", "), milvus_keys.join(", "))
}

#[test]
fn the_manual_has_the_scopes_of_settings_and_their_keys_in_milvus() {
    assert_generated(SETTINGS, |page| page.lines().map(|line| regenerate_row(line) + "\n").collect());
    let page = Page::read(Path::new(SETTINGS));
    let incomplete = page.tables().into_iter().filter(|(head, row)| head[0] == "Key" && row.len() != 5);
    assert_no_mismatches(incomplete.map(|(_, row)| format!("{} needs five cells", row[0])).collect());
}

#[test]
fn settings_exist_wherever_they_are_named() {
    let defaults = defaults();
    let mut wrong = Vec::new();
    let sections: BTreeSet<&str> = defaults.keys().filter_map(|key| Some(key.split_once('.')?.0)).collect();
    let is_name = |word: &str| word.bytes().all(|byte| byte.is_ascii_lowercase() || b"._".contains(&byte));
    let exists = |name: &str| defaults.keys().any(|key| key == name || key.starts_with(&format!("{name}.")));
    for page in pages() {
        for span in page.spans() {
            let name = span.split(':').next().unwrap_or_default();
            let is_setting = name.split_once('.').is_some_and(|(section, _)| sections.contains(section));
            if is_setting && is_name(name) && !MILVUS_NAMES.contains(&name) && !exists(name) {
                wrong.push(format!("{}: {name}", page.name()));
            }
        }
    }
    assert_no_mismatches(wrong);
}

#[test]
fn examples_of_configurations_are_valid() {
    let dir = tempfile::tempdir().unwrap();
    let mut wrong = Vec::new();
    let mut seen = 0;
    let file = dir.path().join("roost.yaml");
    // An example may refer to files that do not exist here.
    let is_local = |error: &ConfigError| match error {
        ConfigError::Invalid { problems } => problems.iter().all(|problem| problem.reason.starts_with("cannot read")),
        _ => false,
    };
    for page in pages() {
        // An example for another program begins with a comment that names its file.
        let is_roost_config = |(language, text): &&(String, String)| language == "yaml" && !text.starts_with('#');
        for (_, text) in page.blocks.iter().filter(is_roost_config) {
            fs::write(&file, text).unwrap();
            let args = RoostdArgs { config: Some(file.clone()), ..RoostdArgs::default() };
            if let Err(error) = Config::resolve(&args, &BTreeMap::new())
                && !is_local(&error)
            {
                wrong.push(format!("{}: {error}", page.name()));
            }
            seen += 1;
        }
    }
    assert!(seen >= 2, "{seen}");
    assert_no_mismatches(wrong);
}

#[test]
fn ports_are_the_default_ones() {
    let defaults = defaults();
    let mut wrong = Vec::new();
    let mut seen = 0;
    let port = |key: &str| Some(defaults.get(key)?.as_str()?.rsplit_once(':')?.1.to_owned());
    for page in pages() {
        for (_, row) in page.tables().into_iter().filter(|(head, _)| head[0] == "Port") {
            // A row without a listener may contain the port of any listener.
            let is_valid = match row.get(1).and_then(|cell| port(cell.trim_matches('`'))) {
                Some(port) => vec![port],
                None => ["client", "internal", "peer", "http"]
                    .iter()
                    .filter_map(|name| port(&format!("listen.{name}")))
                    .collect(),
            };
            if !is_valid.iter().any(|port| port == row[0]) {
                wrong.push(format!("{}: {}", page.name(), row.join(" | ")));
            }
            seen += 1;
        }
    }
    assert!(seen >= 4, "{seen}");
    assert_no_mismatches(wrong);
}

#[test]
fn links_and_files_exist() {
    let mut wrong = Vec::new();
    for page in pages() {
        let dir = page.path.parent().unwrap_or(Path::new(""));
        let links = page.prose.iter().flat_map(|line| line.split("](").skip(1));
        let targets = links.filter_map(|link| link.split(')').next());
        for target in targets.filter(|target| !target.contains("://")) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let path = if file.is_empty() { page.path.clone() } else { dir.join(file) };
            let exists = root().join(&path).exists();
            if !exists || !anchor.is_empty() && !Page::read(&path).anchors().contains(anchor) {
                wrong.push(format!("{}: no {target}", page.name()));
            }
        }
        let paths = page.spans().filter_map(|span| span.split(' ').next());
        for path in paths.filter(|path| TOP_DIRS.iter().any(|dir| path.starts_with(dir))) {
            if !root().join(path).exists() && !root().join(dir).join(path).exists() {
                wrong.push(format!("{}: no {path}", page.name()));
            }
        }
    }
    assert_no_mismatches(wrong);
}

#[test]
fn figures_of_the_readme_are_those_of_the_page_about_performance() {
    let performance = fs::read_to_string(root().join("docs/reference/performance.md")).unwrap();
    let readme = Page::read(Path::new("README.md"));
    let mut figures = Vec::new();
    for (_, row) in readme.tables().into_iter().filter(|(head, _)| head.contains(&"Roost")) {
        // `1.15 s (etcd)`
        figures.extend([row[1], row[2]].map(|cell| cell.split(" (").next().unwrap_or_default().to_owned()));
    }
    assert!(figures.len() >= 10, "{figures:?}");
    assert_no_mismatches(figures.into_iter().filter(|figure| !performance.contains(figure)).collect());
}
