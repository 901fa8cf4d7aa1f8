//! Changes the parameters of a field, as far as they may change.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::edit::{self, Target};
use super::{alterable, dialect};
use crate::error::{Rejection, inserted};
use crate::limits::Dialect;
use crate::pb::common::KeyValuePair;
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionType};
use crate::state::context::{CommandContext, Outcome};
use crate::state::limits::MAX_PROPERTY_BYTES;
use crate::state::name;
use crate::state::param_key::{
    ANALYZER_PARAMS, ENABLE_ANALYZER, ENABLE_MATCH, MAX_CAPACITY, MAX_LENGTH, MMAP, WARMUP, WARMUPS,
};
use crate::state::property::{Properties, switch};

/// The same parameter's name in some clients.
const MMAP_OLD: &str = "mmap_enabled";
/// Not a parameter: changes the description of the field.
const DESCRIPTION: &str = "field.description";
const MAY_CHANGE: [&str; 5] = [MAX_LENGTH, MMAP, MAX_CAPACITY, DESCRIPTION, WARMUP];
const MAY_GO: [&str; 2] = [MMAP, WARMUP];
/// Milvus 3.0 lets these change and go too, while nothing has been built with them.
const OF_ANALYZER: [&str; 2] = [ENABLE_ANALYZER, ANALYZER_PARAMS];
/// The first apply version that checks as little as Milvus: other values of a switch count as off, and a maximum length
/// may be negative. Errors contain the name that was asked for.
const LENIENT_SINCE: u32 = 9;
/// The first apply version that alters struct fields and their members.
const STRUCTS_SINCE: u32 = 11;

/// Maximum values of parameters, as configured on the proposing node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParamLimits {
    pub max_varchar_length: i64,
    pub max_array_capacity: i64,
}

impl From<&crate::limits::Limits> for ParamLimits {
    fn from(configured: &crate::limits::Limits) -> Self {
        ParamLimits {
            max_varchar_length: configured.max_varchar_length,
            max_array_capacity: configured.max_array_capacity,
        }
    }
}

/// Sets and deletes parameters of a field. Idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterField {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    pub field: String,
    pub set: Properties,
    pub delete: Vec<String>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
    pub limits: ParamLimits,
}

impl AlterField {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let (database, collection, ts) = (&self.database, &self.collection, self.ts);
        let target = Target { database, collection, judged_id: 0, ts };
        let row = edit::judged(ctx, &target)?;
        let loaded = alterable::is_loaded(ctx, &row)?;
        let (lenient, quoted) = (ctx.apply_version >= LENIENT_SINCE, ctx.quoted(&self.field));
        let quoted = if lenient { inserted(&quoted) } else { quoted.as_str() };
        let asked_name = if lenient { collection } else { &row.name };
        let in_memory = |what| {
            let (collection, detail) = (asked_name.clone(), format!("can not {what} if collection loaded"));
            Err(Rejection::CollectionLoaded { collection, detail })
        };
        let (dialect, alters_structs) = (dialect::at(ctx)?, ctx.apply_version >= STRUCTS_SINCE);
        // Fields may have the policies of collections, without an effect.
        let passes = |key: &str| (lenient && WARMUPS.contains(&key)) || (dialect.is_3() && OF_ANALYZER.contains(&key));
        edit::schema(ctx, &target, |schema| {
            if dialect.is_3() && self.changes_analyzer() {
                self.check_analyzer(schema)?;
            }
            // As in Milvus, the length and the capacity of a struct's member cannot change.
            let field = schema.fields.iter().find(|field| field.name == self.field);
            for (key, value) in &self.set {
                match current(key) {
                    MMAP if loaded => return in_memory("alter collection field properties"),
                    WARMUP if loaded => return in_memory("alter warmup"),
                    key if passes(key) => {}
                    key => check_set(key, value, field, &self.limits, lenient, dialect)?,
                }
            }
            let stays = |key: &&String| !MAY_GO.contains(&current(key)) && !passes(key);
            if let Some(key) = self.delete.iter().find(stays) {
                let detail = format!("{key} is not allowed to drop in collection field param");
                return Err(Rejection::invalid(detail));
            }
            if loaded && !self.delete.is_empty() {
                return in_memory("drop collection field properties");
            }
            let is_known = field.is_some() || alters_structs;
            let Some(attributes) = FieldAttributes::find(schema, &self.field).filter(|_| is_known) else {
                return Err(Rejection::invalid(format!("field {quoted} does not exist in collection")));
            };
            Ok(self.change_attributes(attributes))
        })
    }

    /// Sets and deletes the parameters, without any check.
    pub fn change(&self, field: &mut FieldSchema) {
        self.change_attributes(FieldAttributes::of(field));
    }

    /// Returns whether anything has changed.
    fn change_attributes(&self, mut field: FieldAttributes<'_>) -> bool {
        let (description, params) = (field.description.clone(), field.params.clone());
        for (key, value) in &self.set {
            field.set(current(key), value);
        }
        field.params.retain(|pair| !self.delete.iter().any(|key| current(key) == pair.key));
        *field.description != description || *field.params != params
    }

    pub fn changes_analyzer(&self) -> bool {
        self.set.iter().map(|(key, _)| key).chain(&self.delete).any(|key| OF_ANALYZER.contains(&key.as_str()))
    }

    /// Checks whether the field's analyzer may change, with the texts of Milvus' proxy. Returns the field.
    pub fn check_analyzer<'s>(&self, schema: &'s CollectionSchema) -> Result<&'s FieldSchema, Rejection> {
        let name = inserted(&self.field);
        let field = schema.fields.iter().find(|field| field.name == self.field);
        let field = field.ok_or_else(|| Rejection::invalid(format!("field not found: {name}")))?;
        if !matches!(field.data_type(), DataType::VarChar | DataType::String | DataType::Text) {
            return Err(Rejection::invalid(format!("can not alter analyzer params for non-string field {name}")));
        }
        let matches =
            field.type_params.iter().any(|pair| pair.key == ENABLE_MATCH && switch(&pair.value) == Some(true));
        let mut analyzing = schema.functions.iter().filter(|own| own.r#type() != FunctionType::TextEmbedding);
        if matches || analyzing.any(|function| function.input_field_names.contains(&field.name)) {
            return Err(Rejection::invalid(format!(
                "can not alter analyzer params for field {name} after text match is enabled or a BM25/MinHash function \
                 depends on it"
            )));
        }
        if let Some((key, value)) =
            self.set.iter().find(|(key, value)| key == ENABLE_ANALYZER && switch(value).is_none())
        {
            return Err(Rejection::invalid(format!("{key} should be a boolean, but got {}", inserted(value))));
        }
        Ok(field)
    }
}

/// Returns the name under which the parameter is stored.
fn current(key: &str) -> &str {
    if key == MMAP_OLD { MMAP } else { key }
}

/// What may change of a field, of a struct field, or of its member.
struct FieldAttributes<'s> {
    description: &'s mut String,
    params: &'s mut Vec<KeyValuePair>,
}

impl<'s> FieldAttributes<'s> {
    fn of(field: &'s mut FieldSchema) -> Self {
        FieldAttributes { description: &mut field.description, params: &mut field.type_params }
    }

    /// A member has its long name, `struct[member]`.
    fn find(schema: &'s mut CollectionSchema, name: &str) -> Option<Self> {
        let among = |fields: &'s mut [FieldSchema]| fields.iter_mut().find(|field| field.name == name).map(Self::of);
        among(&mut schema.fields).or_else(|| {
            schema.struct_array_fields.iter_mut().find_map(|parent| {
                let own = FieldAttributes { description: &mut parent.description, params: &mut parent.type_params };
                if parent.name == name { Some(own) } else { among(&mut parent.fields) }
            })
        })
    }

    fn set(&mut self, key: &str, value: &str) {
        if key == DESCRIPTION {
            return value.clone_into(self.description);
        }
        match self.params.iter_mut().find(|pair| pair.key == key) {
            Some(pair) => value.clone_into(&mut pair.value),
            None => self.params.push(KeyValuePair { key: key.to_owned(), value: value.to_owned() }),
        }
    }
}

/// Checks a value in the order and with the texts of Milvus' proxy, which checks the value before the field's
/// existence.
fn check_set(
    key: &str,
    value: &str,
    field: Option<&FieldSchema>,
    limits: &ParamLimits,
    lenient: bool,
    dialect: Dialect,
) -> Result<(), Rejection> {
    if !MAY_CHANGE.contains(&key) {
        return Err(Rejection::invalid(format!("{key} does not allow update in collection field param")));
    }
    if value.len() > MAX_PROPERTY_BYTES {
        let detail = format!("{key} of {} bytes, at most {MAX_PROPERTY_BYTES}", value.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    match key {
        MAX_LENGTH => check_length(value, field, limits.max_varchar_length, lenient, dialect),
        MAX_CAPACITY => check_capacity(value, field, limits.max_array_capacity),
        MMAP if !lenient && switch(value).is_none() => {
            Err(Rejection::invalid(format!("invalid collection property: [key={key}] [value={value}]")))
        }
        // Milvus wraps this error in one of the same kind.
        WARMUP if lenient => {
            dialect::check_warmup_policy(value, value, dialect).map_err(|why| Rejection::invalid(why.reason()))
        }
        WARMUP if !matches!(value, "sync" | "disable") => {
            Err(Rejection::invalid(format!("invalid warmup policy: {value}, must be 'sync' or 'disable'")))
        }
        _ => Ok(()),
    }
}

fn check_length(
    value: &str,
    field: Option<&FieldSchema>,
    most: i64,
    lenient: bool,
    dialect: Dialect,
) -> Result<(), Rejection> {
    let Some(field) = field.filter(|field| holds_text(field)) else {
        return Err(Rejection::invalid(" can not modify the maxlength for non-string types"));
    };
    // Milvus prints the name of the value's type in Go.
    let length: i64 =
        value.parse().map_err(|_| Rejection::invalid("max_length should be an integer, but got string"))?;
    if length > most {
        return Err(Rejection::invalid(format!("{value} exceeds the maximum allowed value {most}")));
    }
    if length < 1 && dialect.is_3() {
        let detail = format!("{MAX_LENGTH} of field {:?} must be a positive integer, got {length}", field.name);
        return Err(Rejection::invalid(detail));
    }
    if length < 1 && !lenient {
        return Err(Rejection::invalid(format!(
            "the maximum length specified for the field({}) should be in (0, {most}], but got {length} instead",
            field.name
        )));
    }
    Ok(())
}

fn check_capacity(value: &str, field: Option<&FieldSchema>, most: i64) -> Result<(), Rejection> {
    let is_array = |field: &&FieldSchema| field.data_type == i32::from(DataType::Array);
    let Some(field) = field.filter(is_array) else {
        return Err(Rejection::invalid(" can not modify the maxcapacity for non-array types"));
    };
    let capacity: i64 = value.parse().map_err(|_| {
        Rejection::invalid(format!("the value for {MAX_CAPACITY} of field {} must be an integer", field.name))
    })?;
    if !(1..=most).contains(&capacity) {
        let detail = format!("the maximum capacity specified for a Array should be in (0, {most}]");
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

fn holds_text(field: &FieldSchema) -> bool {
    let text =
        |kind: i32| matches!(DataType::try_from(kind), Ok(DataType::VarChar | DataType::String | DataType::Text));
    text(field.data_type) || (field.data_type == i32::from(DataType::Array) && text(field.element_type))
}

impl fmt::Display for AlterField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (database, collection) = (name::database_or_default(&self.database), self.collection.escape_debug());
        let field = self.field.escape_debug();
        write!(f, "alter field {}.{collection}.{field}", database.escape_debug())?;
        for (key, _) in &self.set {
            write!(f, " set={}", key.escape_debug())?;
        }
        for key in &self.delete {
            write!(f, " delete={}", key.escape_debug())?;
        }
        Ok(())
    }
}
