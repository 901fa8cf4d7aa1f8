//! Adapts the text of `/metrics` to its caller. The metrics library writes only OpenMetrics; the older Prometheus text
//! format differs from it in the metadata lines.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The metrics whose labels may hold names.
const NAMING_PREFIXES: [&str; 2] = ["milvus_", "roost_database_"];
/// The labels of these metrics that hold the name of a database or collection.
const NAME_LABELS: [&str; 3] = ["db_name", "collection_name", "name"];
/// The values of these labels that every cluster has, in their quotes.
const COMMON_NAMES: [&str; 3] = ["\"default\"", "\"cluster\"", "\"(other)\""];

/// Replaces the names of databases and collections by pseudonyms, so that all series stay and can be summed.
pub(super) fn hide_names(text: String) -> String {
    // The random key keeps a caller from confirming a guess.
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    let hide_label = |label: &str| match label.split_once('=') {
        Some((key, name)) if NAME_LABELS.contains(&key) && !COMMON_NAMES.contains(&name) => {
            format!("{key}=\"{:016x}\"", HASHER.hash_one(name))
        }
        _ => label.to_owned(),
    };
    let hide_line = |line: &str| {
        let has_names = NAMING_PREFIXES.iter().any(|prefix| line.starts_with(prefix));
        let (metric, rest) = line.split_once('{').filter(|_| has_names)?;
        let (labels, value) = rest.split_once('}')?;
        let labels: Vec<String> = labels.split(',').map(hide_label).collect();
        Some(format!("{metric}{{{}}}{value}\n", labels.join(",")))
    };
    text.lines().map(|line| hide_line(line).unwrap_or_else(|| format!("{line}\n"))).collect()
}

/// Returns the content type and the text for a request with this `Accept` header.
pub(super) fn negotiate(accept: &str, open_metrics: String) -> (&'static str, String) {
    let preference = quality(accept, "application/openmetrics-text");
    if preference > 0.0 && preference >= quality(accept, "text/plain") {
        return (OPEN_METRICS, open_metrics);
    }
    (PROMETHEUS, to_prometheus_text(&open_metrics))
}

/// Returns the `q` value of a media type in an `Accept` header, or 0 if it is not listed.
fn quality(accept: &str, media_type: &str) -> f32 {
    let range_quality = |range: &str| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().filter(|name| name.eq_ignore_ascii_case(media_type))?;
        Some(parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    };
    accept.split(',').filter_map(range_quality).fold(0.0, f32::max)
}

/// Appends `_total` to counter names in metadata lines. `# UNIT` and `# EOF` are plain comments in this format.
fn to_prometheus_text(text: &str) -> String {
    let types: HashMap<&str, &str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    let convert = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["#", word @ ("HELP" | "TYPE"), name, rest] if types.get(name) == Some(&"counter") => {
            format!("# {word} {name}_total {rest}\n")
        }
        ["#", "TYPE", name, "unknown"] => format!("# TYPE {name} untyped\n"),
        _ => format!("{line}\n"),
    };
    text.lines().map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_caller_that_prefers_open_metrics_gets_it() {
        let text = "# HELP a All calls.\n# TYPE a counter\na_total 1\n# TYPE b gauge\nb 2\n";
        let older = "# HELP a_total All calls.\n# TYPE a_total counter\na_total 1\n# TYPE b gauge\nb 2\n";
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        assert_eq!(negotiate(prometheus, text.into()), (OPEN_METRICS, text.into()));
        for accept in ["", "*/*", "application/openmetrics-text; q=0", "application/openmetrics-text;q=0.5, text/plain"]
        {
            assert_eq!(negotiate(accept, text.into()), (PROMETHEUS, older.into()), "{accept}");
        }
    }

    #[test]
    fn hidden_names_leave_their_series_distinct() {
        let kept = "# TYPE a gauge\nroost_health{name=\"raft\"} 0\nmilvus_a{db_name=\"default\",node_id=\"1\"} 2\n";
        assert_eq!(hide_names(kept.into()), kept);
        let named = "milvus_a{db_name=\"hr\",collection_name=\"pay\"} 3\n\
                     milvus_a{db_name=\"hr\",collection_name=\"staff\"} 3\n";
        let hidden = hide_names(named.into());
        assert!(["hr", "pay", "staff"].iter().all(|name| !hidden.contains(name)), "{hidden}");
        assert!(!hide_names("roost_database_calls_total{db_name=\"hr\"} 1\n".into()).contains("hr"));
        let lines = Vec::from_iter(hidden.lines());
        assert!(lines[0] != lines[1] && lines[0].ends_with("\"} 3"), "{hidden}");
    }
}
