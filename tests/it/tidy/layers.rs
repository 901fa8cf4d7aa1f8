//! Layering rules: what belongs in each crate and module, and what each may depend on.

use super::*;

/// Sources of values that differ between nodes: tasks, randomness, clocks, and the order of a hash table.
const IMPURE: [&str; 7] = ["tokio", "rand", "RandomState", "Instant", "SystemTime", "HashMap", "HashSet"];
/// The crates on which all coordinators depend.
const SHARED_CRATES: [&str; 5] = ["state_machine", "config", "platform", "cluster", "milvus"];
/// The generated modules of the gRPC services that those crates implement. This list may only shrink.
const SHARED_SERVICES: [&str; 4] = ["access_server", "relay_server", "session_server", "timestamp_server"];

#[test]
fn the_state_machine_is_deterministic() {
    let sources = sources();
    let in_state = |source: &Source| source.is_product() && source.path.starts_with("src/state_machine/state/");
    let found =
        search(&sources, in_state, |_, _, line| names(line).into_iter().find(|name| IMPURE.contains(&name.as_str())));
    assert_none(found, "every node must get the same result from a command: use the entry's time, and sorted maps");
}

#[test]
fn only_the_rules_know_apply_versions() {
    let sources = sources();
    let is_subject = |source: &Source| {
        let path = source.path.strip_prefix("src/state_machine/state/").filter(|_| source.is_product());
        path.is_some_and(|path| !["upgrade/", "engine/", "mod.rs"].iter().any(|start| path.starts_with(start)))
    };
    let is_gate = |name: &String| name == "apply_version" || name.ends_with("SINCE");
    let found = search(&sources, is_subject, |_, _, line| names(line).into_iter().find(is_gate));
    assert_none(found, "name the change in state/upgrade/rules.rs, so that one file says what old entries need");
}

#[test]
fn a_new_command_pins_its_bytes() {
    let sources = sources();
    let golden = sources.iter().find(|source| source.path.ends_with("data_coord_golden/bytes.rs")).unwrap();
    let is_unpinned = |source: &&Source| {
        let name = source.text.split("const NAME: &'static str = ").nth(1).and_then(|rest| rest.split(';').next());
        let is_new = source.text.contains("Flags::SINCE_");
        is_new && name.is_some_and(|name| !golden.text.contains(name)) && !source.text.contains("assert_stored_as(")
    };
    let commands = sources.iter().filter(|source| source.is_product() && !source.path.contains("/engine/"));
    let found = commands.filter(is_unpinned).map(|source| source.path.clone()).collect();
    assert_none(found, "the bytes of a released command never change: call `assert_stored_as` in a test of its file");
}

#[test]
fn the_state_machine_does_not_depend_on_its_host() {
    let mut found = Vec::new();
    for dir in ["src/state_machine", "raft/machine"] {
        let manifest = fs::read_to_string(repo_root().join(dir).join("Cargo.toml")).unwrap();
        let used = ["roost-raft", "openraft", "rocksdb"].into_iter().filter(|name| manifest.contains(name));
        found.extend(used.map(|name| format!("{dir} uses {name}")));
    }
    assert_none(found, "the state machine uses only roost-machine, so that it is compiled beside Raft and RocksDB");
}

#[test]
fn the_shared_crates_get_no_new_service() {
    let sources = sources();
    let is_shared = |source: &Source| {
        source.is_product() && source.crate_name().is_some_and(|name| SHARED_CRATES[1..].contains(&name))
    };
    let found = search(&sources, is_shared, |_, _, line| {
        // A client or a route may need the name of any service.
        if line.contains("SERVICE_NAME") {
            return None;
        }
        let is_service = |name: &String| name.ends_with("_server") && code(line).contains(&format!("::{name}::"));
        names(line).into_iter().filter(is_service).find(|name| !SHARED_SERVICES.contains(&name.as_str()))
    });
    assert_none(found, "a change there compiles every crate again: put a service into a coordinator or the server");
}

#[test]
fn the_shared_crates_have_no_limit_of_a_single_other_crate() {
    assert_none(misplaced_limits(&sources()), "a change there compiles every crate again: move the limit to its user");
}

/// Returns the constants of `state_machine/limits` that are used neither by a shared crate nor by two others.
fn misplaced_limits(sources: &[Source]) -> Vec<String> {
    let defines = |source: &Source| source.path.starts_with("src/state_machine/limits/");
    let others = sources.iter().filter(|source| source.is_product() && !defines(source));
    let used: Vec<_> = others.filter_map(|source| Some((source.crate_name()?, source.names()))).collect();
    search(sources, defines, |_, _, line| {
        let (name, _) = line.strip_prefix("pub const ")?.split_once(':')?;
        let users: BTreeSet<&str> = used.iter().filter(|(_, all)| all.contains(name)).map(|(user, _)| *user).collect();
        (users.len() < 2 && !SHARED_CRATES.iter().any(|name| users.contains(name)))
            .then(|| format!("{name} is used by {users:?}"))
    })
}

#[test]
fn a_limit_of_a_single_other_crate_is_found() {
    let source = |path: &str, text: &str| Source { path: path.to_owned(), text: text.to_owned() };
    let sources = [
        source("src/state_machine/limits/mod.rs", "pub const A: u8 = 1;\npub const B: u8 = 1;\npub const C: u8 = 1;"),
        source("src/cluster/rpc/mod.rs", "limits::A // limits::C"),
        source("src/ctl/main.rs", "limits::B"),
        source("src/ctl/tests.rs", "limits::C"),
        source("src/roostd/backup/mod.rs", "limits::B + limits::C"),
        source("src/roostd/server/mod.rs", "limits::C"),
    ];
    assert_eq!(misplaced_limits(&sources), [r#"src/state_machine/limits/mod.rs:3: C is used by {"roostd"}"#]);
}

#[test]
fn the_other_programs_do_not_wait_for_the_server() {
    let mut found = Vec::new();
    for dir in ["src/ctl", "tests/fake_milvus"] {
        let manifest = fs::read_to_string(repo_root().join(dir).join("Cargo.toml")).unwrap();
        // Their tests may run the admin service.
        let (product, tests) = manifest.split_once("[dev-dependencies]").unwrap_or((manifest.as_str(), ""));
        let lines = || product.lines().chain(tests.lines().filter(|line| !line.starts_with("roost-admin")));
        let upper =
            CRATES[SHARED_CRATES.len()..].iter().map(|name| format!("roost-{name}")).chain(["roostd".to_owned()]);
        let used = upper.filter(|name| lines().any(|line| line.starts_with(name.as_str())));
        found.extend(used.map(|name| format!("{dir} uses {name}")));
    }
    assert_none(
        found,
        "roostctl and roost-sim use only the shared crates, so that they are compiled beside the others",
    );
}

#[test]
fn modules_use_only_those_above_them() {
    let sources = sources();
    let found = ["src/state_machine/", "src/platform/", "src/milvus/", "src/roostd/"]
        .map(|dir| uses_of_later_modules(&sources, dir))
        .concat();
    assert_none(found, "lib.rs lists the modules so that each uses only those above it");
}

#[test]
fn crates_use_only_those_above_them() {
    let mut found = Vec::new();
    for (rank, name) in CRATES.iter().enumerate() {
        let manifest = fs::read_to_string(repo_root().join(format!("src/{name}/Cargo.toml"))).unwrap();
        let used = CRATES[rank + 1..].iter().filter(|later| manifest.contains(&format!("roost-{later}")));
        found.extend(used.map(|later| format!("{name} uses {later}")));
    }
    assert_none(found, "docs/internals/architecture.md lists the crates so that each uses only those above it");
}

fn uses_of_later_modules(sources: &[Source], dir: &str) -> Vec<String> {
    let map = sources.iter().find(|source| source.path == format!("{dir}lib.rs")).unwrap();
    let order: Vec<&str> = map.lines().filter_map(|(_, line)| declared_module(line)).collect();
    let rank = |name: &str| order.iter().position(|module| *module == name);
    let mut found = Vec::new();
    for source in sources.iter().filter(|source| source.is_product()) {
        let Some(path) = source.path.strip_prefix(dir) else { continue };
        let Some(own) = rank(path.split(['/', '.']).next().unwrap_or_default()) else { continue };
        let text: String = source.lines_before_tests().map(|(_, line)| code(line) + "\n").collect();
        // A path with one `super` for each level of nesting also reaches the crate root.
        let depth = path.trim_end_matches("/mod.rs").split('/').count();
        for used in modules_used(&text.replace(&"super::".repeat(depth), "crate::")) {
            if rank(used).is_some_and(|used| used > own) {
                found.push(format!("{}: {} uses {used}", source.path, order[own]));
            }
        }
    }
    found
}

#[test]
fn a_use_of_a_later_module_is_found_by_either_path() {
    let source = |path: &str, text: &str| Source { path: path.to_owned(), text: text.to_owned() };
    let sources = [
        source("src/lib.rs", "mod low;\nmod high;"),
        source("src/high/mod.rs", "use crate::low::A;"),
        source("src/low/mod.rs", "use crate::high::A;"),
        source("src/low/near.rs", "use super::high::A;"),
        source("src/low/far.rs", "use super::super::high::A;"),
    ];
    let found = uses_of_later_modules(&sources, "src/");
    assert_eq!(found, ["src/low/mod.rs: low uses high", "src/low/far.rs: low uses high"]);
}

/// Returns the first segment of every path that begins with `crate::`.
fn modules_used(text: &str) -> Vec<&str> {
    let mut used = Vec::new();
    for rest in text.split("crate::").skip(1) {
        let Some(group) = rest.strip_prefix('{') else {
            used.extend(rest.split(|c: char| !c.is_alphanumeric() && c != '_').next());
            continue;
        };
        let mut depth = 1;
        let mut start = 0;
        for (at, c) in group.char_indices() {
            match c {
                '{' => depth += 1,
                '}' => depth -= 1,
                _ => {}
            }
            if depth == 0 || depth == 1 && c == ',' {
                used.extend(group[start..at].trim().split(|c: char| !c.is_alphanumeric() && c != '_').next());
                start = at + 1;
            }
            if depth == 0 {
                break;
            }
        }
    }
    used
}

#[test]
fn modules_are_found_in_groups_of_imports() {
    assert_eq!(modules_used("use crate::a::b; crate::{c, d::{e, f}, g}::h crate::i"), ["a", "c", "d", "g", "i"]);
}
