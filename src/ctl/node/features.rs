//! `roostctl node features`: lists the Milvus 3.0 feature gates. `way_back` means that a rollback to 2.6 is possible.

use roost_state_machine::pb::session::{Feature, ListFeaturesResponse};

use crate::data::format_time;
use crate::exit::one_line;
use crate::output::{Report, or_dash, table};

pub const JSON_HELP: &str = "\
JSON: {\"way_back\": nodes of 2.6 can still serve, \"features\": [{\"name\", \"open\", \"waits_for\",
  \"ends_way_back\", \"first_used_ms\": 0 if never, \"first_used_by\"}]}";

impl Report for ListFeaturesResponse {
    fn table(&self) -> String {
        let row = |feature: &Feature| {
            let first_used = (feature.first_used_ms > 0).then(|| format_time(feature.first_used_ms));
            let open = if feature.open { "yes".to_owned() } else { format!("no: {}", one_line(&feature.waits_for)) };
            let blocks_rollback = if feature.ends_way_back { "yes" } else { "no" };
            vec![one_line(&feature.name), blocks_rollback.to_owned(), or_dash(first_used), open]
        };
        let summary = if self.way_back {
            "Nodes can still go back to Milvus 2.6."
        } else {
            "Nodes cannot go back to Milvus 2.6: a feature that prevents the rollback was used."
        };
        let header = ["FEATURE", "BLOCKS_ROLLBACK", "FIRST_USED", "OPEN"];
        format!("{}\n{summary}", table(&header, self.features.iter().map(row)))
    }
}
