//! Parses `nodes.txt`, the keys that only Milvus' own processes read.

use std::sync::LazyLock;

use super::KeySpec;

pub(super) static KEYS: LazyLock<Vec<KeySpec>> = LazyLock::new(|| {
    let lines = include_str!("nodes.txt").lines();
    lines.filter(|line| !line.starts_with('#')).filter_map(parse_line).collect()
});

fn parse_line(line: &'static str) -> Option<KeySpec> {
    let (names, shipped) = line.split_once('=')?;
    let mut names = names.split_whitespace();
    let key = KeySpec::for_nodes(names.next()?, shipped.trim());
    Some(key.or(names.collect::<Vec<_>>().leak()))
}
