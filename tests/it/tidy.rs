//! Source rules that the compiler does not check. A failing rule prints the offending locations and its reason. If a
//! rule is wrong, change it and its reason here instead of working around it.

mod layers;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const LINE_WIDTH_MAX: usize = 120;
const FILE_LINES_MAX: usize = 400;
/// The library crates in `src/`, in the order of their layers.
const CRATES: [&str; 11] = [
    "state_machine",
    "config",
    "platform",
    "cluster",
    "milvus",
    "admin",
    "etcd",
    "streamingcoord",
    "datacoord",
    "querycoord",
    "rootcoord",
];
/// Each marker is split in two, because this file would otherwise break its own rule.
const UNFINISHED_MARKERS: [&str; 5] = [
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X"),
    concat!("to", "do!"),
    concat!("unimple", "mented!"),
];

struct Source {
    /// The path relative to the checkout, with `/` as separator.
    path: String,
    text: String,
}

impl Source {
    /// Returns the lines with their numbers, from 1.
    fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(index, line)| (index + 1, line))
    }

    /// Returns the lines before the unit tests, which are at the end of a file.
    fn lines_before_tests(&self) -> impl Iterator<Item = (usize, &str)> {
        let inline = self.lines().zip(self.text.lines().skip(1)).find_map(|((number, line), next)| {
            (line == "#[cfg(test)]" && next.starts_with("mod ") && next.ends_with('{')).then_some(number)
        });
        let end = inline.unwrap_or(usize::MAX);
        self.lines().take_while(move |(number, _)| *number < end)
    }

    /// Returns the identifiers in the code before the unit tests.
    fn names(&self) -> BTreeSet<String> {
        self.lines_before_tests().flat_map(|(_, line)| names(line)).collect()
    }

    /// Returns the crate of a file below `src/`.
    fn crate_name(&self) -> Option<&'static str> {
        let dir = self.path.strip_prefix("src/")?.split('/').next()?;
        Some(CRATES.into_iter().chain(["ctl"]).find(|name| *name == dir).unwrap_or("roostd"))
    }

    fn is_test(&self) -> bool {
        // The simulated nodes are a program, although they are below `tests`.
        let path = self.path.strip_prefix("tests/fake_milvus/src/").unwrap_or(&self.path);
        path.split('/').any(|part| matches!(part, "tests" | "tests.rs" | "testing" | "testing.rs"))
    }

    /// Returns whether the code is part of the product.
    fn is_product(&self) -> bool {
        ["src/", "raft/src/", "raft/machine/", "tests/fake_milvus/src/"]
            .iter()
            .any(|start| self.path.starts_with(start))
            && !self.is_test()
    }
}

fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// Returns all Rust files of the repository. Generated code is in OUT_DIR and is not included.
fn sources() -> Vec<Source> {
    let root = &repo_root();
    let mut files = Vec::new();
    for start in ["src", "raft", "tests"] {
        collect(&root.join(start), &mut files);
    }
    files.sort();
    let read = |file: PathBuf| Source {
        path: file.strip_prefix(root).unwrap().to_str().unwrap().replace('\\', "/"),
        text: fs::read_to_string(&file).unwrap(),
    };
    files.into_iter().map(read).collect()
}

fn collect(path: &Path, files: &mut Vec<PathBuf>) {
    if path.is_dir() {
        let hidden_or_built =
            path.file_name().is_some_and(|name| name == "target" || name.as_encoded_bytes()[0] == b'.');
        if !hidden_or_built {
            for entry in fs::read_dir(path).unwrap() {
                collect(&entry.unwrap().path(), files);
            }
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        files.push(path.to_owned());
    }
}

/// Returns a line without comments and the contents of string literals. Raw and multi-line strings are not supported.
fn code(line: &str) -> String {
    let mut stripped = String::new();
    let mut rest = line.chars().peekable();
    let mut in_string = false;
    while let Some(c) = rest.next() {
        match c {
            '\\' if in_string => _ = rest.next(),
            // The quote in a character literal does not open a string.
            '"' if in_string || !stripped.ends_with('\'') => in_string = !in_string,
            '/' if !in_string && rest.peek() == Some(&'/') => break,
            _ if !in_string => stripped.push(c),
            _ => {}
        }
    }
    stripped
}

/// Returns the identifiers in a line of code.
fn names(line: &str) -> Vec<String> {
    let code = code(line);
    let parts = code.split(|c: char| !c.is_alphanumeric() && c != '_');
    parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

#[track_caller]
fn assert_none(found: Vec<String>, reason: &str) {
    assert!(found.is_empty(), "{reason}:\n  {}", found.join("\n  "));
}

/// Returns the location of every line for which `check` reports a problem.
fn search<'a>(
    sources: &'a [Source],
    of: impl Fn(&Source) -> bool,
    check: impl Fn(&'a Source, usize, &'a str) -> Option<String>,
) -> Vec<String> {
    let mut found = Vec::new();
    for source in sources.iter().filter(|source| of(source)) {
        for (number, line) in source.lines_before_tests() {
            if let Some(what) = check(source, number, line) {
                found.push(format!("{}:{number}: {what}", source.path));
            }
        }
    }
    found
}

#[test]
fn lines_are_readable_side_by_side() {
    let mut found = Vec::new();
    for source in sources() {
        for (number, line) in source.lines() {
            let width = line.chars().count();
            if width > LINE_WIDTH_MAX && !line.contains("://") {
                found.push(format!("{}:{number}: {width} characters", source.path));
            }
        }
    }
    assert_none(found, &format!("lines are at most {LINE_WIDTH_MAX} wide, so that two files fit on a screen"));
}

#[test]
fn names_are_those_of_the_field() {
    const REPLACEMENTS: [(&str, &str); 6] = [
        ("asked", "request"),
        ("judged", "validated"),
        ("LOOK", "POLL_INTERVAL"),
        ("PATIENCE", "TIMEOUT"),
        ("refusal", "error"),
        ("sight", "visibility"),
    ];
    let sources = sources();
    let is_shipped = |source: &Source| source.is_product() && !source.path.starts_with("tests/");
    let found = search(&sources, is_shipped, |_, _, line| {
        names(line).into_iter().find_map(|name| {
            let last_word = name.rsplit('_').next()?;
            let (_, replacement) = REPLACEMENTS.iter().find(|(word, _)| *word == last_word)?;
            Some(format!("{name}: use `{replacement}`"))
        })
    });
    assert_none(found, "a name uses the word that Milvus, etcd or Raft has for the same thing");
}

#[test]
fn a_statement_binds_one_value() {
    let mut found = Vec::new();
    for source in sources() {
        let statements: String = source.lines().map(|(_, line)| code(line).trim().to_owned() + " ").collect();
        let tuples = statements.split("let (").skip(1).filter(|rest| binds_a_tuple(rest));
        found.extend(tuples.map(|rest| format!("{}: let ({}", source.path, rest.split('=').next().unwrap())));
    }
    assert_none(found, "a tuple that only saves a line hides which value belongs to which name: write two statements");
}

/// Whether the code after `let (` gives plain names the parts of a tuple that is built on the spot.
fn binds_a_tuple(rest: &str) -> bool {
    let Some((pattern, value)) = rest.split_once(") = ") else { return false };
    let are_names = pattern.split([',', ' ']).all(|word| word.chars().all(|c| c.is_lowercase() || c == '_'));
    let mut depth = 0;
    let has_parts = value.chars().find(|c| {
        depth += i32::from("([{".contains(*c)) - i32::from(")]}".contains(*c));
        depth == 0 || depth == 1 && *c == ','
    });
    are_names && (value.starts_with('(') && has_parts == Some(',') || value.starts_with("Default::default();"))
}

#[test]
fn a_tuple_that_saves_a_line_is_told_from_a_pattern() {
    assert!(binds_a_tuple("a, mut b) = (f(x, y), z);"));
    assert!(binds_a_tuple("a, b) = Default::default();"));
    assert!(!binds_a_tuple("a, b) = (x.split)(y, z);"));
    assert!(!binds_a_tuple("Some(a), Some(b)) = (x, y) else { return };"));
}

#[test]
fn files_have_a_limited_length() {
    let mut found = Vec::new();
    for source in sources().iter().filter(|source| source.is_product()) {
        let lines = source.lines_before_tests().count();
        if lines > FILE_LINES_MAX {
            found.push(format!("{}: {lines} lines before its tests", source.path));
        }
    }
    assert_none(found, &format!("more than {FILE_LINES_MAX} lines are usually about two things: split the file"));
}

#[test]
fn clippy_limits_the_length_of_functions_in_every_crate() {
    let sources = sources();
    let is_root = |path: &str| {
        matches!(
            path,
            "raft/src/lib.rs" | "raft/machine/lib.rs" | "src/roostd/lib.rs" | "src/ctl/lib.rs" | "src/migration/lib.rs"
        ) || CRATES.iter().any(|name| path == format!("src/{name}/lib.rs"))
    };
    let lint = "#![cfg_attr(not(test), warn(clippy::too_many_lines))]";
    let without = sources.iter().filter(|source| is_root(&source.path) && !source.text.contains(lint));
    assert_none(without.map(|source| source.path.clone()).collect(), &format!("a crate of the product has {lint}"));
}

#[test]
fn files_begin_with_their_purpose() {
    let sources = sources();
    let headerless =
        sources.iter().filter(|source| !source.path.starts_with("tests/") && !source.text.starts_with("//!"));
    assert_none(
        headerless.map(|source| source.path.clone()).collect(),
        "a file begins with 2-6 lines of `//!` about its purpose",
    );
}

#[test]
fn nothing_is_unfinished() {
    let mut found = Vec::new();
    for source in sources() {
        for (number, line) in source.lines() {
            if let Some(mark) = UNFINISHED_MARKERS.iter().find(|mark| line.contains(**mark)) {
                found.push(format!("{}:{number}: {mark}", source.path));
            }
        }
    }
    assert_none(found, "file an issue for open work instead of a mark in the code");
}

#[test]
fn allowances_carry_a_reason() {
    let sources = sources();
    let found = search(&sources, Source::is_product, |source, number, line| {
        let attribute = line.trim_start();
        if !(attribute.starts_with("#[allow(") || attribute.starts_with("#![allow(")) || line.contains("//") {
            return None;
        }
        let before = source.lines().nth(number.wrapping_sub(2)).map_or("", |(_, line)| line.trim_start());
        let explained = source.lines().skip(number - 1).take(3).any(|(_, line)| line.contains("reason"));
        (!explained && !before.starts_with("//")).then(|| attribute.to_owned())
    });
    assert_none(found, "an #[allow] needs a reason, so that it can be removed one day");
}

#[test]
fn only_one_crate_uses_openraft_and_rocksdb() {
    let sources = sources();
    let outside = |source: &Source| !source.path.starts_with("raft/") && source.path != "tests/it/tidy.rs";
    let found = search(&sources, outside, |_, _, line| {
        let dependency = ["openraft", "rocksdb"].into_iter().find(|name| code(line).contains(name))?;
        Some(dependency.to_owned())
    });
    assert_none(found, "only raft/ may use openraft and rocksdb; other code uses its host and its key-value trait");
}

#[test]
fn only_tests_use_test_support() {
    let sources = sources();
    let found = search(&sources, Source::is_product, |_, _, line| {
        ["::testing", "testing::", "fake::"].into_iter().find(|name| code(line).contains(name)).map(str::to_owned)
    });
    assert_none(found, "the feature `testing` is on in builds with tests, and off in those of users");
}

#[test]
fn every_property_is_in_the_registry() {
    use roost::state::catalog::property_key::{PROPERTIES, RESERVED_PREFIXES};
    let is_key = |text: &str| {
        let is_word = text.chars().all(|c| c.is_ascii_alphanumeric() || "._".contains(c)) && !text.ends_with('.');
        is_word && RESERVED_PREFIXES.iter().any(|prefix| text.starts_with(prefix))
    };
    let is_missing = |text: &&str| is_key(text) && PROPERTIES.iter().all(|(key, _)| key != text);
    let is_shipped = |source: &Source| source.is_product() && source.path.starts_with("src/");
    let sources = sources();
    let found = search(&sources, is_shipped, |_, _, line| line.split('"').find(is_missing).map(str::to_owned));
    assert_none(found, "add the key to catalog/property_key.rs, or roostctl warns that there is no such property");
}

#[test]
fn every_file_is_compiled() {
    let sources = sources();
    let build_scripts =
        ["src/roostd/build.rs", "src/state_machine/build.rs", "raft/build.rs", "tests/fake_milvus/build.rs"];
    let mut reached = BTreeSet::from(build_scripts.map(str::to_owned));
    let is_root = |path: &str| {
        path.strip_suffix("lib.rs").is_some_and(|dir| repo_root().join(dir).join("Cargo.toml").exists())
            || matches!(path, "src/roostd/lib.rs" | "src/ctl/main.rs" | "raft/src/lib.rs" | "tests/it/main.rs")
            || path.starts_with("src/roostd/examples/")
            || path.starts_with("src/roostd/bin/")
            || path.starts_with("raft/tests/") && (path.matches('/').count() == 2 || path.ends_with("/main.rs"))
            || path.starts_with("tests/") && (path.ends_with("/src/lib.rs") || path.ends_with("/src/main.rs"))
    };
    let mut open: Vec<String> = sources.iter().map(|source| source.path.clone()).filter(|path| is_root(path)).collect();
    while let Some(path) = open.pop() {
        let Some(source) = sources.iter().find(|source| source.path == path) else { continue };
        if reached.insert(path.clone()) {
            open.extend(children(source, is_root(&path)));
        }
    }
    let dead = sources.iter().map(|source| source.path.clone()).filter(|path| !reached.contains(path)).collect();
    assert_none(dead, "no `mod` line leads to these files, so nothing compiles or tests them");
}

/// Returns the possible paths of the modules declared in a file.
fn children(source: &Source, is_root: bool) -> Vec<String> {
    let (dir, file) = source.path.rsplit_once('/').unwrap_or(("", &source.path));
    let module_dir =
        if is_root || file == "mod.rs" { dir.to_owned() } else { source.path.trim_end_matches(".rs").to_owned() };
    let mut paths = Vec::new();
    let mut explicit = None;
    for (_, line) in source.lines() {
        if let Some(path) = line.trim().strip_prefix("#[path = \"").and_then(|rest| rest.strip_suffix("\"]")) {
            explicit = Some(format!("{dir}/{path}"));
        } else if let Some(name) = declared_module(line).filter(|_| line.trim_end().ends_with(';')) {
            let usual = [format!("{module_dir}/{name}.rs"), format!("{module_dir}/{name}/mod.rs")];
            paths.extend(explicit.take().map_or(usual.to_vec(), |path| vec![path]));
        }
    }
    paths
}

/// Returns the name in `pub(super) mod name;` or `mod name {`.
fn declared_module(line: &str) -> Option<&str> {
    let line = line.trim();
    let visible = line.strip_prefix("pub").map_or(line, |rest| {
        rest.strip_prefix('(').and_then(|rest| rest.split_once(')')).map_or(rest, |(_, rest)| rest).trim_start()
    });
    let name = visible.strip_prefix("mod ")?;
    Some(name.trim_end_matches(|c: char| !c.is_alphanumeric() && c != '_'))
}

#[test]
fn a_line_is_read_without_comments_and_strings() {
    assert_eq!(code(r#"let a = "panic!(\"x\")"; // .unwrap()"#), "let a = ; ");
    let quote = r#"if c == '"' { b.unwrap() }"#;
    assert_eq!(code(quote), quote);
    assert_eq!(declared_module("pub(crate) mod pieces;"), Some("pieces"));
    assert_eq!(declared_module("mod tests {"), Some("tests"));
    assert_eq!(declared_module("// mod gone;"), None);
}
