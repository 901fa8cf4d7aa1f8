//! AlterCollectionField: sets and deletes the mutable parameters of a field.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::edit::{self, EditTarget};
use super::{alterable, dialect};
use crate::error::{Rejection, trim_for_error};
use crate::limits::MilvusDialect;
use crate::pb::common::KeyValuePair;
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionType};
use crate::state::catalog::name;
use crate::state::catalog::param_key::{
    ANALYZER_PARAMS, ENABLE_ANALYZER, ENABLE_MATCH, MAX_CAPACITY, MAX_LENGTH, MMAP, WARMUP, WARMUPS,
};
use crate::state::catalog::property::{self, Properties, parse_bool};
use crate::state::engine::limits::MAX_PROPERTY_BYTES;
use crate::state::engine::reply::CollectionAltered;
use crate::state::{Apply, ApplyError, CommandContext, Flags, upgrade};

/// The key that some clients use instead of `MMAP`.
const MMAP_LEGACY: &str = "mmap_enabled";
/// A pseudo-parameter that sets the field's description.
const DESCRIPTION: &str = "field.description";
const SETTABLE_KEYS: [&str; 5] = [MAX_LENGTH, MMAP, MAX_CAPACITY, DESCRIPTION, WARMUP];
const DELETABLE_KEYS: [&str; 2] = [MMAP, WARMUP];
/// Milvus 3.0 also allows setting and deleting these, unless text match or a function depends on the analyzer.
const ANALYZER_KEYS: [&str; 2] = [ENABLE_ANALYZER, ANALYZER_PARAMS];

/// Maximum values of parameters, as configured on the proposing node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParamLimits {
    pub max_varchar_length: i64,
    pub max_array_capacity: i64,
}

impl From<&crate::limits::Limits> for ParamLimits {
    fn from(limits: &crate::limits::Limits) -> Self {
        ParamLimits { max_varchar_length: limits.max_varchar_length, max_array_capacity: limits.max_array_capacity }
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

impl Apply for AlterField {
    const NAME: &'static str = "alter_collection_field";
    type Reply = CollectionAltered;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionAltered, ApplyError> {
        let target =
            EditTarget { database: &self.database, collection: &self.collection, expected_id: None, ts: self.ts };
        let row = edit::find_target(ctx, &target)?;
        let loaded = alterable::is_loaded(ctx, &row)?;
        let lenient = ctx.rules.checks_field_params_as_milvus();
        let quoted = ctx.name_for_error(&self.field);
        let quoted = if lenient { trim_for_error(&quoted) } else { quoted.as_str() };
        let error_name = if lenient { &self.collection } else { &row.name };
        let reject_loaded = |action| {
            let collection = error_name.clone();
            let detail = format!("can not {action} if collection loaded");
            Err(Rejection::CollectionLoaded { collection, detail })
        };
        let dialect = dialect::for_command(ctx)?;
        let alters_structs = ctx.rules.alters_struct_fields();
        // A field accepts the collection-level warmup keys, although they have no effect there.
        let is_exempt =
            |key: &str| (lenient && WARMUPS.contains(&key)) || (dialect.is_v3() && ANALYZER_KEYS.contains(&key));
        edit::update(ctx, &target, |schema| {
            if dialect.is_v3() && self.changes_analyzer() {
                self.check_analyzer(schema)?;
            }
            // As in Milvus, the length and the capacity of a struct's member cannot change.
            let field = schema.fields.iter().find(|field| field.name == self.field);
            for (key, value) in &self.set {
                match canonical_key(key) {
                    MMAP if loaded => return reject_loaded("alter collection field properties"),
                    WARMUP if loaded => return reject_loaded("alter warmup"),
                    key if is_exempt(key) => {}
                    key => check_set(key, value, field, &self.limits, lenient, dialect)?,
                }
            }
            let undeletable = |key: &&String| !DELETABLE_KEYS.contains(&canonical_key(key)) && !is_exempt(key);
            if let Some(key) = self.delete.iter().find(undeletable) {
                let detail = format!("{key} is not allowed to drop in collection field param");
                return Err(Rejection::invalid(detail));
            }
            if loaded && !self.delete.is_empty() {
                return reject_loaded("drop collection field properties");
            }
            let is_alterable = field.is_some() || alters_structs;
            let Some(attributes) = FieldAttributes::find(schema, &self.field).filter(|_| is_alterable) else {
                return Err(Rejection::invalid(format!("field {quoted} does not exist in collection")));
            };
            Ok(self.update_attributes(attributes))
        })
    }
}

/// Returns the name under which the parameter is stored.
fn canonical_key(key: &str) -> &str {
    if key == MMAP_LEGACY { MMAP } else { key }
}

/// The mutable parts of a field, struct field or struct member.
struct FieldAttributes<'s> {
    description: &'s mut String,
    params: &'s mut Vec<KeyValuePair>,
}

impl<'s> FieldAttributes<'s> {
    fn from_field(field: &'s mut FieldSchema) -> Self {
        FieldAttributes { description: &mut field.description, params: &mut field.type_params }
    }

    /// Finds a field by name. Struct members are named `struct[member]`.
    fn find(schema: &'s mut CollectionSchema, name: &str) -> Option<Self> {
        let find_in =
            |fields: &'s mut [FieldSchema]| fields.iter_mut().find(|field| field.name == name).map(Self::from_field);
        find_in(&mut schema.fields).or_else(|| {
            schema.struct_array_fields.iter_mut().find_map(|parent| {
                let attrs = FieldAttributes { description: &mut parent.description, params: &mut parent.type_params };
                if parent.name == name { Some(attrs) } else { find_in(&mut parent.fields) }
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

/// Validates a new value with the same errors as Milvus' proxy, which checks the value before the field's existence.
fn check_set(
    key: &str,
    value: &str,
    field: Option<&FieldSchema>,
    limits: &ParamLimits,
    lenient: bool,
    dialect: MilvusDialect,
) -> Result<(), Rejection> {
    if !SETTABLE_KEYS.contains(&key) {
        return Err(Rejection::invalid(format!("{key} does not allow update in collection field param")));
    }
    if value.len() > MAX_PROPERTY_BYTES {
        let detail = format!("{key} of {} bytes, at most {MAX_PROPERTY_BYTES}", value.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    // As in Milvus, an invalid boolean counts as false.
    match key {
        MAX_LENGTH => check_length(value, field, limits.max_varchar_length, dialect)?,
        MAX_CAPACITY => check_capacity(value, field, limits.max_array_capacity)?,
        // Milvus wraps this error in one of the same kind.
        WARMUP if lenient => {
            dialect::check_warmup_policy(value, value, dialect).map_err(|error| Rejection::invalid(error.reason()))?
        }
        _ => {}
    }
    if lenient { Ok(()) } else { upgrade::catalog::check_field_param(key, value, field, limits.max_varchar_length) }
}

fn check_length(value: &str, field: Option<&FieldSchema>, max: i64, dialect: MilvusDialect) -> Result<(), Rejection> {
    let Some(field) = field.filter(|field| is_string_field(field)) else {
        return Err(Rejection::invalid(" can not modify the maxlength for non-string types"));
    };
    // Milvus prints the value's Go type instead of the value.
    let length: i64 =
        value.parse().map_err(|_| Rejection::invalid("max_length should be an integer, but got string"))?;
    if length > max {
        return Err(Rejection::invalid(format!("{value} exceeds the maximum allowed value {max}")));
    }
    // Milvus 2.6 accepts a negative length.
    if length < 1 && dialect.is_v3() {
        let detail = format!("{MAX_LENGTH} of field {:?} must be a positive integer, got {length}", field.name);
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

fn check_capacity(value: &str, field: Option<&FieldSchema>, max: i64) -> Result<(), Rejection> {
    let is_array = |field: &&FieldSchema| field.data_type == i32::from(DataType::Array);
    let Some(field) = field.filter(is_array) else {
        return Err(Rejection::invalid(" can not modify the maxcapacity for non-array types"));
    };
    let capacity: i64 = value.parse().map_err(|_| {
        Rejection::invalid(format!("the value for {MAX_CAPACITY} of field {} must be an integer", field.name))
    })?;
    if !(1..=max).contains(&capacity) {
        let detail = format!("the maximum capacity specified for a Array should be in (0, {max}]");
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

fn is_string_field(field: &FieldSchema) -> bool {
    let is_string =
        |kind: i32| matches!(DataType::try_from(kind), Ok(DataType::VarChar | DataType::String | DataType::Text));
    is_string(field.data_type) || (field.data_type == i32::from(DataType::Array) && is_string(field.element_type))
}

impl fmt::Display for AlterField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let collection = name::escape(&self.collection);
        let field = name::escape(&self.field);
        write!(f, "alter field {}.{collection}.{field}", name::escape(database))?;
        property::fmt_keys(&self.set, &self.delete, f)
    }
}

impl AlterField {
    /// Sets and deletes the parameters, without any check.
    pub fn apply_to(&self, field: &mut FieldSchema) {
        self.update_attributes(FieldAttributes::from_field(field));
    }

    /// Returns whether anything has changed.
    fn update_attributes(&self, mut field: FieldAttributes<'_>) -> bool {
        let description = field.description.clone();
        let params = field.params.clone();
        for (key, value) in &self.set {
            field.set(canonical_key(key), value);
        }
        field.params.retain(|pair| !self.delete.iter().any(|key| canonical_key(key) == pair.key));
        *field.description != description || *field.params != params
    }

    pub fn changes_analyzer(&self) -> bool {
        self.set.iter().map(|(key, _)| key).chain(&self.delete).any(|key| ANALYZER_KEYS.contains(&key.as_str()))
    }

    /// Checks that the field's analyzer may change, and returns the field. Error messages match Milvus' proxy.
    pub fn check_analyzer<'s>(&self, schema: &'s CollectionSchema) -> Result<&'s FieldSchema, Rejection> {
        let name = trim_for_error(&self.field);
        let field = schema.fields.iter().find(|field| field.name == self.field);
        let field = field.ok_or_else(|| Rejection::invalid(format!("field not found: {name}")))?;
        if !matches!(field.data_type(), DataType::VarChar | DataType::String | DataType::Text) {
            return Err(Rejection::invalid(format!("can not alter analyzer params for non-string field {name}")));
        }
        let has_match =
            field.type_params.iter().any(|pair| pair.key == ENABLE_MATCH && parse_bool(&pair.value) == Some(true));
        let mut functions = schema.functions.iter().filter(|f| f.r#type() != FunctionType::TextEmbedding);
        if has_match || functions.any(|function| function.input_field_names.contains(&field.name)) {
            return Err(Rejection::invalid(format!(
                "can not alter analyzer params for field {name} after text match is enabled or a BM25/MinHash function \
                 depends on it"
            )));
        }
        if let Some((key, value)) =
            self.set.iter().find(|(key, value)| key == ENABLE_ANALYZER && parse_bool(value).is_none())
        {
            return Err(Rejection::invalid(format!("{key} should be a boolean, but got {}", trim_for_error(value))));
        }
        Ok(field)
    }
}
