//! Validation of requests that add fields and struct fields to an existing collection, or that drop them.

use std::collections::BTreeSet;

use prost::Message;
use roost_state_machine::error::{Rejection, trim_for_error};
use roost_state_machine::limits::{Limits, MAX_SCHEMA_BYTES, MilvusDialect};
use roost_state_machine::pb::milvus::AlterCollectionSchemaRequest;
use roost_state_machine::pb::milvus::alter_collection_schema_request::action::Op;
use roost_state_machine::pb::milvus::alter_collection_schema_request::drop_request::Identifier;
use roost_state_machine::pb::milvus::alter_collection_schema_request::{AddRequest, DropRequest, FieldInfo};
use roost_state_machine::pb::schema::{
    CollectionSchema, DataType, FieldSchema, FieldState, FunctionSchema, StructArrayFieldSchema,
};
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::name;
use roost_state_machine::state::catalog::system_field::{SYSTEM_NAMES, VIRTUAL_KEY_FIELD};
use roost_state_machine::state::{
    AlterField, FieldLimits, SchemaPart, check_added_field, check_unique_name, to_pairs, user_field_count,
};

use crate::schema::{analyzers, defaults, fields, names, structs, times, types, unsupported};

/// The change that AlterCollectionSchema requests.
#[derive(Debug, PartialEq)]
pub enum SchemaAction<'a> {
    /// An encoded `FieldSchema`.
    Add(&'a [u8]),
    /// A function, with its output field and that field's index.
    AddFunction(&'a FunctionSchema, &'a FieldInfo),
    Drop(SchemaPart),
}

/// Checks that the request is well-formed and extracts its action.
pub fn parse_schema_action(req: &AlterCollectionSchemaRequest) -> Result<SchemaAction<'_>, Rejection> {
    let action = req.action.as_ref().ok_or_else(|| Rejection::invalid("action is nil in alter schema task"))?;
    match &action.op {
        Some(Op::AddRequest(add)) => parse_add(add),
        Some(Op::DropRequest(drop)) => parse_drop(drop).map(SchemaAction::Drop),
        None => Err(Rejection::invalid("unknown action type in alter collection schema request")),
    }
}

fn parse_add(add: &AddRequest) -> Result<SchemaAction<'_>, Rejection> {
    let info = match (add.field_infos.as_slice(), add.func_schema.len()) {
        (_, 2..) => return Err(Rejection::invalid("For now, at most one function schema is supported")),
        ([_, _, ..], _) => return Err(Rejection::invalid("For now, only one field info is supported")),
        ([], 1) => {
            return Err(Rejection::invalid(
                "adding a function over existing fields is not supported; use add_function_field to add the function \
                 together with its new output field",
            ));
        }
        ([], _) => return Err(Rejection::invalid("fieldInfos and function schema are both empty")),
        ([info], _) => info,
    };
    let field = info.field_schema.as_deref().ok_or_else(|| Rejection::invalid("fieldSchema is nil in fieldInfos"))?;
    if let Some(function) = add.func_schema.first() {
        return Ok(SchemaAction::AddFunction(function, info));
    }
    if add.do_physical_backfill {
        return Err(unsupported::backfill_error("do_physical_backfill"));
    }
    if !info.index_name.is_empty() || !info.extra_params.is_empty() {
        return Err(unsupported::backfill_error("an index with the added field"));
    }
    Ok(SchemaAction::Add(field))
}

fn parse_drop(drop: &DropRequest) -> Result<SchemaPart, Rejection> {
    let with_outputs = drop.drop_function_output_fields;
    match &drop.identifier {
        Some(Identifier::FieldName(name) | Identifier::FunctionName(name)) if name.len() > MAX_SCHEMA_BYTES => {
            Err(Rejection::ParameterTooLarge { detail: format!("a name of {} bytes", name.len()) })
        }
        Some(Identifier::FieldName(name)) => Ok(SchemaPart::Field(name.clone())),
        Some(Identifier::FieldId(id)) => Ok(SchemaPart::FieldId(*id)),
        Some(Identifier::FunctionName(name)) => Ok(SchemaPart::Function { name: name.clone(), with_outputs }),
        None => Err(Rejection::missing("drop request must specify field_name, field_id, or function_name")),
    }
}

pub(super) fn decode_field<M: Message + Default>(
    bytes: &[u8],
    message: &str,
    dialect: MilvusDialect,
) -> Result<M, Rejection> {
    if bytes.len() > MAX_SCHEMA_BYTES {
        let detail = format!("the field has {} bytes, at most {MAX_SCHEMA_BYTES} are accepted", bytes.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    unsupported::decode_strict(bytes, message, dialect)
}

/// Validates a field that is added to a collection, and fills in everything but its id. Milvus' proxy checks run first,
/// then its RootCoord checks.
pub fn prepare_new_field(
    bytes: &[u8],
    collection: &store::Collection,
    schema: &CollectionSchema,
    limits: &Limits,
) -> Result<FieldSchema, Rejection> {
    let mut field: FieldSchema = decode_field(bytes, "FieldSchema", limits.dialect)?;
    field.field_id = 0;
    field.state = FieldState::FieldCreated.into();
    field.is_function_output = false;
    if limits.dialect.is_v3() {
        check_milvus3_rules(schema, &field, limits)?;
    }
    check_added_field(schema, &field, &FieldLimits::from(limits))?;
    fields::check(&field, &schema.name, limits)?;
    check_unique_name(schema, &field.name)?;
    defaults::check(std::slice::from_mut(&mut field)).map_err(|err| err.context("failed to check field schema"))?;
    types::check_storable(&field, limits)?;
    analyzers::check(&field, schema, limits.dialect)?;
    defaults::resolve_time(&mut field, times::zone_or_utc(&to_pairs(&collection.properties)))
        .map_err(|err| err.context(format!("invalid default value of field, name: {}", field.name)))?;
    Ok(field)
}

/// Runs the checks whose order or message differs in Milvus 3.0, which checks the name first and `nullable` last.
fn check_milvus3_rules(schema: &CollectionSchema, field: &FieldSchema, limits: &Limits) -> Result<(), Rejection> {
    unsupported::check_type(field, limits.dialect)?;
    let name = &field.name;
    let under_limit = user_field_count(schema) < limits.max_fields;
    if under_limit && !is_reserved(name) && check_unique_name(schema, name).is_err() {
        return Err(Rejection::invalid(format!("duplicated field name {name}")));
    }
    if field.data_type() == DataType::Text && field.default_value.is_some() {
        let detail = format!("default value is not supported when adding TEXT field, field name = {name}");
        return Err(Rejection::invalid(detail));
    }
    if under_limit && name == VIRTUAL_KEY_FIELD {
        return Err(reserved_name_error(name));
    }
    // Milvus 3.0 has its own message for a second clustering key, so hide the existing key from the shared check.
    let is_second_key = field.is_clustering_key && schema.fields.iter().any(|other| other.is_clustering_key);
    let mut unclustered = schema.clone();
    for other in &mut unclustered.fields {
        other.is_clustering_key = false;
    }
    check_added_field(&unclustered, &FieldSchema { nullable: true, ..field.clone() }, &FieldLimits::from(limits))?;
    if is_second_key {
        return Err(Rejection::invalid(format!("already has another clustering key field, field name: {name}")));
    }
    Ok(())
}

fn is_reserved(name: &str) -> bool {
    SYSTEM_NAMES.contains(&name) || name == VIRTUAL_KEY_FIELD
}

fn reserved_name_error(name: &str) -> Rejection {
    Rejection::invalid(format!("not support to add system field, field name = {name}"))
}

/// Validates a struct field that is added to a collection, and fills in everything but its ids. The state machine
/// checks the collection's field limits when it applies the command.
pub fn prepare_new_struct(
    bytes: Option<&[u8]>,
    collection: &str,
    limits: &Limits,
) -> Result<StructArrayFieldSchema, Rejection> {
    let bytes = bytes.ok_or_else(|| Rejection::invalid("struct array field schema is nil"))?;
    let mut parent: StructArrayFieldSchema = decode_field(bytes, "StructArrayFieldSchema", limits.dialect)?;
    crate::schema::bounds::check_struct(&parent, limits)?;
    for member in &mut parent.fields {
        unsupported::check_type(member, limits.dialect)?;
        // A proxy sends qualified names (`struct[member]`).
        member.name = name::subfield_name(&parent.name, &member.name).to_owned();
        member.state = FieldState::FieldCreated.into();
    }
    if !parent.nullable {
        let name = trim_for_error(&parent.name);
        let detail = format!("added struct field must be nullable, please check it, struct field name = {name}");
        return Err(Rejection::invalid(detail));
    }
    names::check_new_field(&parent.name, limits)?;
    if is_reserved(&parent.name) {
        return Err(reserved_name_error(&parent.name));
    }
    structs::check(&mut parent, collection, limits)?;
    parent.fields.iter().try_for_each(check_plain_member)?;
    let mut seen = BTreeSet::new();
    if let Some(member) = parent.fields.iter().find(|member| !seen.insert(member.name.clone())) {
        return Err(Rejection::invalid(format!("duplicated field name {}", member.name)));
    }
    structs::qualify_names(&mut parent);
    structs::check_stored(&parent, limits).map_err(|err| err.context("failed to check struct array field schema"))?;
    Ok(parent)
}

/// Rejects a struct sub-field that has a reserved name or an attribute that only top-level fields may have.
fn check_plain_member(member: &FieldSchema) -> Result<(), Rejection> {
    let name = &member.name;
    if is_reserved(name) || member.is_dynamic {
        return Err(reserved_name_error(name));
    }
    let roles = [
        ("primary key", member.is_primary_key),
        ("autoID", member.auto_id),
        ("partition key", member.is_partition_key),
        ("clustering key", member.is_clustering_key),
        ("default value", member.default_value.is_some()),
        ("function output", member.is_function_output),
    ];
    match roles.into_iter().find(|(_, has_role)| *has_role) {
        None => Ok(()),
        Some((role, _)) => {
            Err(Rejection::invalid(format!("{role} is not supported for struct field, field name = {name}")))
        }
    }
}

/// Validates a change of a field's analyzer, which only Milvus 3.0 allows. Returns the changed field; the caller must
/// still have a Milvus node validate the analyzer definition.
pub fn check_altered_analyzer(change: &AlterField, schema: &CollectionSchema) -> Result<FieldSchema, Rejection> {
    let mut field = change.check_analyzer(schema)?.clone();
    change.apply_to(&mut field);
    analyzers::check(&field, schema, MilvusDialect::Milvus3)?;
    Ok(field)
}
