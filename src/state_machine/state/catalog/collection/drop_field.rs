//! Drops a field, a struct field, or a function with its output. No segment is rewritten: nodes skip the columns that
//! the schema lacks, and the next compaction omits them. Error messages match Milvus' proxy.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::edit::{self, EditTarget};
use crate::error::{Rejection, trim_for_error};
use crate::pb::schema::{CollectionSchema, FieldSchema};
use crate::state::catalog::name;
use crate::state::catalog::param_key::{MULTI_ANALYZER_PARAMS, TTL_FIELD};
use crate::state::catalog::system_field::FIRST_USER_ID;
use crate::state::catalog::vector::vector_fields;
use crate::state::cluster::worker::{self, Feature};
use crate::state::engine::reply::CollectionAltered;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Not idempotent, as in Milvus: a missing field or function is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropField {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    pub part: SchemaPart,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchemaPart {
    /// A field or a struct field, by its name or by its id.
    Field(String),
    FieldId(i64),
    /// A function. The drop is rejected unless `with_outputs` is set.
    Function {
        name: String,
        with_outputs: bool,
    },
}

impl Apply for DropField {
    const NAME: &'static str = "drop_collection_field";
    type Reply = CollectionAltered;

    fn flags(&self) -> Flags {
        // The field's indexes are dropped too.
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionAltered, ApplyError> {
        let target =
            EditTarget { database: &self.database, collection: &self.collection, expected_id: None, ts: self.ts };
        let row = edit::find_target(ctx, &target)?;
        worker::use_feature(ctx, Feature::DropField)?;
        edit::update(ctx, &target, |schema| {
            match &self.part {
                SchemaPart::Field(name) => drop_by_name(schema, name, row.ttl_field())?,
                SchemaPart::FieldId(id) => {
                    let name = field_name(schema, *id)?;
                    drop_by_name(schema, &name, row.ttl_field())?;
                }
                SchemaPart::Function { name, with_outputs } => drop_function(schema, name, *with_outputs)?,
            }
            Ok(true)
        })
    }
}

/// Whether clients see the field, which excludes the system fields and the dynamic field.
fn is_user_field(field: &FieldSchema) -> bool {
    field.field_id >= FIRST_USER_ID && !field.is_dynamic
}

fn field_name(schema: &CollectionSchema, id: i64) -> Result<String, Rejection> {
    let fields = schema.fields.iter().filter(|field| is_user_field(field)).map(|field| (field.field_id, &field.name));
    let parents = schema.struct_array_fields.iter().map(|parent| (parent.field_id, &parent.name));
    if let Some((_, name)) = fields.chain(parents).find(|(other, _)| *other == id) {
        return Ok(name.clone());
    }
    reject_struct_member(schema, |member, _| member.field_id == id)?;
    Err(Rejection::invalid(format!("field not found with id: {id}")))
}

/// Rejects dropping a member of a struct field. `is_target` receives each member and its unqualified name.
fn reject_struct_member(
    schema: &CollectionSchema,
    is_target: impl Fn(&FieldSchema, &str) -> bool,
) -> Result<(), Rejection> {
    for parent in &schema.struct_array_fields {
        for member in &parent.fields {
            let short_name = name::subfield_name(&parent.name, &member.name);
            if is_target(member, short_name) {
                let detail = format!("cannot drop sub-field of struct array field: {}.{short_name}", parent.name);
                return Err(Rejection::invalid(detail));
            }
        }
    }
    Ok(())
}

fn drop_by_name(schema: &mut CollectionSchema, name: &str, ttl_field: Option<&str>) -> Result<(), Rejection> {
    if name.is_empty() {
        return Err(Rejection::invalid("field name is empty"));
    }
    if let Some(index) = schema.struct_array_fields.iter().position(|parent| parent.name == name) {
        schema.struct_array_fields.remove(index);
        return ensure_vector_remains(schema, "struct array field", name);
    }
    let Some(index) = schema.fields.iter().position(|field| is_user_field(field) && field.name == name) else {
        reject_struct_member(schema, |_, short| short == name)?;
        return Err(Rejection::invalid(format!("field not found: {}", trim_for_error(name))));
    };
    let field = schema.fields.remove(index);
    let detail = match () {
        () if ttl_field == Some(name) => format!(
            "cannot drop field {name} because it is referenced by collection property {TTL_FIELD}, drop the property \
             first"
        ),
        () if field.is_primary_key => format!("cannot drop primary key field: {name}"),
        () if field.is_partition_key => format!("cannot drop partition key field: {name}"),
        () if field.is_clustering_key => format!("cannot drop clustering key field: {name}"),
        () if vector_fields(schema).next().is_none() => format!("cannot drop the last vector field: {name}"),
        () => return check_unused(schema, name),
    };
    Err(Rejection::invalid(detail))
}

/// Checks that no function or multi-analyzer configuration references the field.
fn check_unused(schema: &CollectionSchema, name: &str) -> Result<(), Rejection> {
    for function in &schema.functions {
        let roles = [("input", &function.input_field_names), ("output", &function.output_field_names)];
        if let Some((role, _)) = roles.into_iter().find(|(_, names)| names.iter().any(|other| other == name)) {
            let detail = format!("field is referenced by function {} as {role}, drop function first", function.name);
            return Err(Rejection::invalid(detail));
        }
    }
    if schema.fields.iter().flat_map(analyzer_selectors).any(|selector| selector == name) {
        let detail = format!("multi analyzer dependent field {name:?} not exist in collection {}", schema.name);
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

/// Returns the names of the fields whose values choose among this field's analyzers.
pub(super) fn analyzer_selectors(field: &FieldSchema) -> impl Iterator<Item = String> {
    let params = field.type_params.iter().filter(|pair| pair.key == MULTI_ANALYZER_PARAMS);
    let configs = params.filter_map(|pair| serde_json::from_str::<Value>(&pair.value).ok());
    configs.filter_map(|config| Some(config.get("by_field")?.as_str()?.to_owned()))
}

fn drop_function(schema: &mut CollectionSchema, name: &str, with_outputs: bool) -> Result<(), Rejection> {
    if name.is_empty() {
        return Err(Rejection::invalid("function name is empty"));
    }
    let Some(index) = schema.functions.iter().position(|function| function.name == name) else {
        return Err(Rejection::invalid(format!("function not found: {}", trim_for_error(name))));
    };
    if !with_outputs {
        return Err(Rejection::invalid(format!(
            "detaching a function without dropping its output field is not supported; drop_function always removes \
             the function together with its output field: {name}"
        )));
    }
    let function = schema.functions.remove(index);
    schema.fields.retain(|field| !function.output_field_names.contains(&field.name));
    ensure_vector_remains(schema, "function", name)
}

fn ensure_vector_remains(schema: &CollectionSchema, kind: &str, name: &str) -> Result<(), Rejection> {
    if vector_fields(schema).next().is_none() {
        let detail = format!("cannot drop {kind} {name}: it would leave no vector field in the collection");
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

impl fmt::Display for DropField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.part {
            SchemaPart::Field(name) => write!(f, "drop field {}", name::escape(name))?,
            SchemaPart::FieldId(id) => write!(f, "drop field id={id}")?,
            SchemaPart::Function { name, .. } => write!(f, "drop function {} and its output", name::escape(name))?,
        }
        let database = name::escape(name::database_or_default(&self.database));
        write!(f, " of collection {database}.{}", name::escape(&self.collection))
    }
}
