//! Tests of configuration files that are corrupt or not encoded as UTF-8.

use std::collections::BTreeMap;
use std::fs;

use clap::Parser;
use proptest::prelude::*;

use super::{MINIMAL, assert_contains, load};
use crate::{Config, RoostdArgs};

const EVERYTHING: &str = "node: { id: 2, data_dir: /data }\n\
    listen: { client: '127.0.0.1:1', internal: '127.0.0.1:2', peer: '127.0.0.1:3', http: '[::1]:4' }\n\
    cluster:\n  secret: 0123456789abcdef\n  initial_members:\n\
    \x20 - { id: 2, peer: 'a:1', client: 'b:2', internal: 'c:3' }\n\
    raft: { heartbeat_ms: 100, election_min_ms: 300, snapshot_log_bytes: 1048576 }\n\
    storage: { ballast_bytes: 0 }\ntso: { window_ms: 3000 }\netcd: { enabled: true }\n\
    limits: { max_collections: 10 }\nlog: { level: 'info,h2=warn', format: json }\n";

proptest! {
    /// Random files and variables are accepted or rejected, without a panic.
    #[test]
    fn damaged_configurations_are_accepted_or_rejected(
        edits in proptest::collection::vec((any::<prop::sample::Index>(), 0..4usize, any::<char>()), 0..6),
        variable in "(ROOST_(NODE|RAFT|LISTEN|CLUSTER|LIMITS|LOG)_[A-Z_]{1,12})",
        value in ".{0,20}",
    ) {
        let mut text: Vec<char> = EVERYTHING.chars().collect();
        for (place, removed, inserted) in edits {
            let at = place.index(text.len());
            let end = (at + removed).min(text.len());
            text.splice(at..end, [inserted]);
        }
        let text: String = text.into_iter().collect();
        let _ = load(&text, &[], &[]);
        let _ = load(EVERYTHING, &[(&variable, &value)], &[]);
    }
}

#[test]
fn the_undamaged_configuration_is_valid() {
    load(EVERYTHING, &[], &[]).unwrap();
}

#[test]
fn a_file_is_read_however_it_was_saved() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("roost.yaml");
    let resolve = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        let args = RoostdArgs::try_parse_from(["roostd", "--config", path.to_str().unwrap()]).unwrap();
        Config::resolve(&args, &BTreeMap::new()).map_err(|error| error.to_string())
    };
    let text = MINIMAL.replace('\n', "\r\n");
    let utf16: Vec<u8> = [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    assert_eq!(resolve(&utf16).unwrap().node.id, 2);
    let refusals: [(&[u8], &str); 4] = [
        (b"node:\n\tid: 2\n", "line 2, column 1: a tab in the indentation"),
        ("node:\n \u{a0}id: 2\n".as_bytes(), "line 2, column 2: a no-break space in the indentation"),
        (b"node:\n  data_dir: /gr\xf6\xdfe\n", "line 2 is not text in UTF-8"),
        (&utf16[2..], "save the file as UTF-8"),
    ];
    for (bytes, cause) in refusals {
        assert_contains(&resolve(bytes).unwrap_err(), &[cause, "roost.yaml"]);
    }
}
