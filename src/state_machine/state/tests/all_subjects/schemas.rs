//! Random changes of schemas that need nodes of Milvus 3.0.

use prost::Message;

use super::dice::Dice;
use crate::pb::schema::{DataType, FieldSchema, StructArrayFieldSchema};
use crate::state::tables::DATABASES;
use crate::state::testing::*;
use crate::state::*;

pub fn fields(dice: &mut Dice<'_>) -> Option<Command> {
    let row = dice.collection()?;
    let database = DATABASES.get(&dice.world.tables, &row.database_id).unwrap()?.name;
    let schema = row.decoded_schema().unwrap();
    let (collection, name, ts) = (row.name, dice.name(&["f", "g"]), dice.ts);
    let added = FieldSchema { nullable: true, ..field(0, &name, DataType::Int64) };
    let add = AddField { database: database.clone(), ts, ..add_field(&collection, added.encode_to_vec()) };
    Some(change(match dice.below(8) {
        0 | 1 => CollectionChange::AddField(add),
        2 => {
            let member = field(0, &format!("{name}[m]"), DataType::Array);
            let parent = StructArrayFieldSchema { name, nullable: true, fields: vec![member], ..Default::default() };
            let (field, limits) = (parent.encode_to_vec(), add.limits);
            CollectionChange::AddStructField(AddStructField { database, collection, field, ts, limits })
        }
        3 => {
            let enable = !schema.enable_dynamic_field;
            CollectionChange::EnableDynamicField(EnableDynamicField { database, collection, enable, ts })
        }
        4 => CollectionChange::DropField(DropField { database, collection, part: SchemaPart::Field(name), ts }),
        _ => {
            let part = SchemaPart::FieldId(schema.fields.last()?.field_id);
            CollectionChange::DropField(DropField { database, collection, part, ts })
        }
    }))
}
