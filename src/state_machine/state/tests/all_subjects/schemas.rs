//! Generates random schema changes that need Milvus 3.0 nodes.

use prost::Message;

use super::picker::Picker;
use crate::pb::schema::{DataType, FieldSchema, StructArrayFieldSchema};
use crate::state::engine::tables::DATABASES;
use crate::state::testing::*;
use crate::state::*;

pub fn fields(picker: &mut Picker<'_>) -> Option<Command> {
    let row = picker.collection()?;
    let database = DATABASES.get(&picker.world.tables, &row.database_id).unwrap()?.name;
    let schema = row.decoded_schema().unwrap();
    let function = add_function_field(&row, &picker.name(&["f", "h"]));
    let collection = row.name;
    let name = picker.name(&["f", "g"]);
    let ts = picker.ts;
    let added = FieldSchema { nullable: true, ..field(0, &name, DataType::Int64) };
    let add = AddField { database: database.clone(), ts, ..add_field(&collection, added.encode_to_vec()) };
    Some(change(match picker.below(9) {
        0 | 1 => CollectionChange::AddField(add),
        2 => {
            let member = field(0, &format!("{name}[m]"), DataType::Array);
            let parent = StructArrayFieldSchema { name, nullable: true, fields: vec![member], ..Default::default() };
            let field = parent.encode_to_vec();
            let limits = add.limits;
            CollectionChange::AddStructField(AddStructField { database, collection, field, ts, limits })
        }
        3 => {
            let enable = !schema.enable_dynamic_field;
            CollectionChange::EnableDynamicField(EnableDynamicField { database, collection, enable, ts })
        }
        4 => CollectionChange::DropField(DropField { database, collection, part: SchemaPart::Field(name), ts }),
        5 => CollectionChange::AddFunctionField(Box::new(AddFunctionField { database, ..function })),
        _ => {
            let part = SchemaPart::FieldId(schema.fields.last()?.field_id);
            CollectionChange::DropField(DropField { database, collection, part, ts })
        }
    }))
}
