//! The layout of all stored rows. Protobuf stores a field by its number and type, and an enum's value by its number.
//! `row_layout.txt` lists them. A line may be added or renamed, but a number never changes its type or meaning.

use std::collections::BTreeSet;

use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

use crate::pb::FILE_DESCRIPTOR_SET;

const PINNED: &str = include_str!("row_layout.txt");

fn layout() -> BTreeSet<String> {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    let is_row = |message: &MessageDescriptor| {
        message.package_name() == "roost.store.v1" || message.full_name() == "roost.monitor.v1.Event"
    };
    let mut open: Vec<MessageDescriptor> = pool.all_messages().filter(is_row).collect();
    let mut lines = BTreeSet::new();
    while let Some(message) = open.pop() {
        for field in message.fields() {
            let is_new = lines.insert(line(&message, &field));
            match field.kind() {
                Kind::Message(inner) if is_new => open.push(inner),
                Kind::Enum(inner) => {
                    let name = short(inner.full_name());
                    lines.extend(inner.values().map(|value| format!("{name} {} {}", value.number(), value.name())));
                }
                _ => {}
            }
        }
    }
    lines
}

fn line(message: &MessageDescriptor, field: &FieldDescriptor) -> String {
    let kind = match field.kind() {
        Kind::Message(inner) => short(inner.full_name()),
        Kind::Enum(inner) => short(inner.full_name()),
        scalar => format!("{scalar:?}"),
    };
    let repeated = if field.is_list() { "[]" } else { "" };
    format!("{} {} {} {kind}{repeated}", short(message.full_name()), field.number(), field.name())
}

fn short(name: &str) -> String {
    name.trim_start_matches("roost.store.v1.").trim_start_matches("milvus.proto.").to_owned()
}

#[test]
fn every_field_of_every_row_is_pinned() {
    let found = layout();
    let pinned: BTreeSet<String> = PINNED.lines().map(str::to_owned).collect();
    let changed: Vec<&str> = pinned.difference(&found).map(String::as_str).collect();
    assert!(changed.is_empty(), "released rows would be misread; changed or gone:\n{}", changed.join("\n"));
    let added: Vec<&str> = found.difference(&pinned).map(String::as_str).collect();
    assert!(added.is_empty(), "add to row_layout.txt:\n{}", added.join("\n"));
}
