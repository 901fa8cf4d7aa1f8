//! Sequences of everyday `roostctl` commands. Each command is run twice, and its effect is looked for both times.

use std::cell::Cell;

use anyhow::Result;
use rand::seq::IndexedRandom;

use super::Operator;
use crate::history::{Defect, Fact, Work};
use crate::users::session::until;

/// A command, a query that shows its effect, and text that the query must print (or must not, if prefixed with `!`).
///
/// NAME stands for a new name, FILE for a file with a password, and SCHEMA for one with a schema.
pub type RoutineAction = [&'static str; 3];

/// The drop of the database deletes this grant, unless the cluster has an older apply version.
const GRANT_IN_DATABASE: RoutineAction = ["grant add public Search --database NAME", "grant list", "NAME"];

/// Only a cluster with the latest apply version has these commands.
const NEWER_ROUTINE: &[RoutineAction] = &[
    ["db create NAME", "db list", "NAME"],
    ["group create NAME", "group list", "NAME"],
    ["ceiling set NAME --search 4711 --memory 1GiB --resource-groups NAME", "ceiling list", "[\"NAME\"]"],
    ["ceiling set NAME --disk 4712", "ceiling list NAME", "4711"],
    ["ceiling unset NAME search", "ceiling list NAME", "!4711"],
    ["collection create NAME --db NAME --schema SCHEMA", "collection list --db NAME", "NAME"],
    ["index create NAME vector --db NAME", "index show NAME vector --db NAME", "vector"],
    [
        "index replace NAME vector --db NAME --type IVF_SQ8 --wait --wait-timeout 9s",
        "index show NAME vector --db NAME",
        "IVF_SQ8",
    ],
    ["index replace NAME vector --db NAME --type FLAT", "index list --db NAME --collection NAME", "FLAT"],
    ["index cancel-replace NAME vector --db NAME", "index list --db NAME --collection NAME", "!:replacement"],
    ["collection drop NAME --db NAME", "collection list --db NAME", "!\"name\":\"NAME\""],
    ["db drop NAME", "ceiling list", "!NAME"],
    ["group drop NAME", "group list", "!NAME"],
    ["user create NAME --password-file FILE", "user list", "NAME"],
    ["user password NAME --password-file FILE --overlap 24h", "user overlaps", "NAME"],
    ["user end-overlap NAME", "user overlaps", "!NAME"],
    ["user drop NAME", "user list", "!NAME"],
];

/// Each routine cleans up after itself.
pub const ROUTINES: &[&[RoutineAction]] = &[
    &[
        ["db create NAME --if-not-exists", "db list", "NAME"],
        ["db alter NAME --set colour=green", "db describe NAME", "green"],
        ["collection create NAME --db NAME --schema SCHEMA", "collection list --db NAME", "NAME"],
        ["index create NAME vector --db NAME --wait --wait-timeout 9s", "index show NAME vector --db NAME", "vector"],
        ["collection alter NAME --db NAME --set colour=blue", "collection describe NAME --db NAME", "blue"],
        ["alias create aNAME --collection NAME --db NAME", "alias list --db NAME", "aNAME"],
        ["alias alter aNAME --collection NAME --db NAME", "alias describe aNAME --db NAME", "NAME"],
        ["alias drop aNAME --db NAME", "alias list --db NAME", "!aNAME"],
        ["partition create NAME pNAME --db NAME", "partition list NAME --db NAME", "pNAME"],
        ["partition drop NAME pNAME --db NAME", "partition list NAME --db NAME", "!pNAME"],
        ["collection drop NAME --db NAME", "collection list --db NAME", "!\"name\":\"NAME\""],
        GRANT_IN_DATABASE,
        ["db drop NAME", "db list", "!NAME"],
        ["db create NAME", "grant list", "!NAME"],
        ["db drop NAME", "db list", "!NAME"],
    ],
    &[
        ["user create NAME --password-file FILE --if-not-exists", "user list", "NAME"],
        ["user password NAME --password-file FILE", "user list", "NAME"],
        ["user limit NAME --collections 4711", "user limit NAME", "4711"],
        ["role create rNAME --if-not-exists", "role list", "rNAME"],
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
        ["config set query.balance_max_moves=987", "config show query.balance_max_moves", "987"],
        ["config unset query.balance_max_moves", "config show query.balance_max_moves", "!987"],
        ["log level info", "", ""],
        ["snapshot trigger", "", ""],
    ],
    NEWER_ROUTINE,
];

const SCHEMA: &str = r#"{"fields": [
    {"name": "id", "type": "INT64", "is_primary": true}, {"name": "vector", "type": "FLOAT_VECTOR", "dim": 8}]}"#;

impl Operator<'_> {
    pub async fn run_routine(&self) -> Result<()> {
        let schema = self.site.home.join("schema.json");
        std::fs::write(&schema, SCHEMA)?;
        let placeholders = [
            ("NAME", format!("n{}x", self.site.history.next_id())),
            ("FILE", self.site.home.join("password").display().to_string()),
            ("SCHEMA", schema.display().to_string()),
        ];
        let expand = |text: &str| placeholders.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to));
        // A command that has failed may still have effect, and undo a later one.
        let is_certain = Cell::new(true);
        let routine = ROUTINES.choose(&mut rand::rng()).copied();
        for action in routine.filter(|it| *it != NEWER_ROUTINE || !self.site.setup.is_older).unwrap_or_default() {
            if *action != GRANT_IN_DATABASE || !self.site.setup.is_older {
                self.run_twice(&action.map(expand), &is_certain).await;
            }
        }
        Ok(())
    }

    async fn run_twice(&self, [command, query, expected]: &[String; 3], is_certain: &Cell<bool>) {
        let attempt = async || {
            let first = self.site.roostctl().run(command).await;
            let was_certain = is_certain.replace(false);
            if query.is_empty() {
                return Ok(first.map(drop)?);
            }
            // The repeated command may be refused.
            let second = self.site.roostctl().run(command).await;
            let output = self.site.roostctl().run(query).await?;
            // `config show` also answers without a quorum, and says so.
            until(output["current"] != false, &output)?;
            let output = output.to_string();
            let holds = expected.strip_prefix('!').map_or_else(|| output.contains(expected), |it| !output.contains(it));
            is_certain
                .set(was_certain && first.is_ok() && second.as_ref().err().is_none_or(|it| it.text.contains("exist")));
            if is_certain.get() && !holds {
                let detail = format!("after `{command}`, `{query}` prints {output}");
                self.site.history.learn(Fact::Defect(Defect::IneffectiveCommand, detail));
            }
            until(holds, (first, output))
        };
        self.insist("a command has its effect", Work::Rights, attempt).await;
    }
}
