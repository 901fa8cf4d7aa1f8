//! Sequences of everyday `roostctl` commands. Each command is run twice, and its effect is checked both times.

use anyhow::Result;
use serde_json::Value;

use super::checks::{Promise, items};
use super::world::World;

/// A command, a query that shows its effect, and text that the query must print (or must not, if prefixed with `!`).
///
/// NAME stands for a new name, FILE for a file with a password, and WORKER for the id of a query node.
pub type RoutineAction = [&'static str; 3];

/// The drop of the database deletes this grant, unless the cluster has an older apply version.
const GRANT_IN_DATABASE: RoutineAction = ["grant add public Search --database NAME", "grant list", "NAME"];

/// Each routine cleans up after itself.
pub const ROUTINES: &[&[RoutineAction]] = &[
    &[
        ["db create NAME", "db list", "NAME"],
        ["db alter NAME --set colour=green", "db describe NAME", "green"],
        ["collection create NAME --db NAME --schema SCHEMA", "collection list --db NAME", "NAME"],
        ["collection alter NAME --db NAME --set colour=blue", "collection describe NAME --db NAME", "blue"],
        ["collection drop NAME --db NAME", "collection list --db NAME", "!\"name\":\"NAME\""],
        GRANT_IN_DATABASE,
        ["db drop NAME", "db list", "!NAME"],
        ["db create NAME", "grant list", "!NAME"],
        ["db drop NAME", "db list", "!NAME"],
    ],
    &[
        ["alias create NAME --collection rows", "alias list", "NAME"],
        ["alias alter NAME --collection rows", "alias describe NAME", "rows"],
        ["alias drop NAME", "alias list", "!NAME"],
    ],
    &[
        ["user create NAME --password-file FILE", "user list", "NAME"],
        ["user password NAME --password-file FILE", "user list", "NAME"],
        ["user limit NAME --collections 4711", "user limit NAME", "4711"],
        ["role create rNAME", "role list", "rNAME"],
        ["role grant rNAME NAME", "user describe NAME", "rNAME"],
        ["grant add rNAME Search", "grant list", "rNAME"],
        ["grant condition rNAME Search true", "grant list", "\"true\""],
        ["grant remove rNAME Search", "grant list", "!rNAME"],
        ["role revoke rNAME NAME", "user describe NAME", "!rNAME"],
        ["role drop rNAME", "role list", "!rNAME"],
        ["user drop NAME", "user list", "!NAME"],
    ],
    &[
        ["operator add NAME --role viewer --password-file FILE", "operator list", "NAME"],
        ["operator role NAME operator", "operator list", "\"operator\""],
        ["operator password NAME --password-file FILE", "operator list", "NAME"],
        ["operator remove NAME", "operator list", "!NAME"],
    ],
    &[
        ["group create NAME", "group list", "NAME"],
        ["group alter NAME --requests 0 --limits 0 --label zone=north", "group list", "north"],
        ["group drop NAME", "group list", "!NAME"],
    ],
    &[
        ["config set query.handoff_delay_ms=1234", "config show query.handoff_delay_ms", "1234"],
        ["config unset query.handoff_delay_ms", "config show query.handoff_delay_ms", "!1234"],
        ["log level info", "", ""],
        ["alarm disarm --kind invariant", "alarm list", "!INVARIANT"],
        ["snapshot trigger", "", ""],
    ],
    &[
        ["node drain WORKER", "node describe WORKER", "\"draining\":true"],
        ["node drain WORKER --undo", "node describe WORKER", "!\"draining\":true"],
        ["node freeze WORKER", "node describe WORKER", "\"frozen\":true"],
        ["node freeze WORKER --undo", "node describe WORKER", "!\"frozen\":true"],
        ["channel balance --no-wait", "", ""],
        ["load balance --suspend", "", ""],
        ["load balance --resume", "", ""],
    ],
    &[
        ["partition create rows NAME", "partition list rows", "NAME"],
        ["load release rows", "load list", "!rows"],
        ["partition drop rows NAME", "partition list rows", "!NAME"],
        ["load start rows", "load list", "rows"],
        ["replica set rows --replicas 1", "load list", "rows"],
    ],
];

const SCHEMA: &str = r#"{"fields": [
    {"name": "id", "type": "INT64", "is_primary": true}, {"name": "vector", "type": "FLOAT_VECTOR", "dim": 8}]}"#;

impl World<'_> {
    pub async fn run_routine(&mut self, variant: usize) -> Result<()> {
        if self.has_troubled_workers {
            return Ok(());
        }
        let placeholders = self.placeholders().await?;
        let expand = |text: &str| placeholders.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to));
        for action in ROUTINES[variant % ROUTINES.len()] {
            if *action == GRANT_IN_DATABASE && self.has_older_version() {
                continue;
            }
            let [command, query, expected] = action.map(expand);
            self.site.command(&command).await?;
            self.check_effect(&command, &query, &expected).await?;
            // The repeated command may be rejected.
            let _ = self.site.try_command(&command).await;
            self.check_effect(&command, &query, &expected).await?;
        }
        // Restoring the earlier backup would undo changes that are already in the WALs.
        self.backup = None;
        self.check_rows().await
    }

    async fn placeholders(&mut self) -> Result<[(&'static str, String); 4]> {
        let schema = self.home().join("schema.json");
        std::fs::write(&schema, SCHEMA)?;
        let workers = self.site.command("node list --role querynode").await?;
        let worker = items(&workers["nodes"]).first().map_or(&Value::Null, |node| &node["id"]);
        Ok([
            ("NAME", format!("{}x", self.model.next_name())),
            ("FILE", self.password_file()?),
            ("SCHEMA", schema.display().to_string()),
            ("WORKER", worker.to_string()),
        ])
    }

    async fn check_effect(&self, command: &str, query: &str, expected: &str) -> Result<()> {
        if query.is_empty() {
            return Ok(());
        }
        let output = self.site.command(query).await?.to_string();
        let holds =
            expected.strip_prefix('!').map_or_else(|| output.contains(expected), |absent| !output.contains(absent));
        Promise::Commands.require(holds, || format!("after `{command}`, `{query}` prints {output}"))
    }
}
