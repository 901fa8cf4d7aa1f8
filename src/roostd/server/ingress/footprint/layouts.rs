//! Estimates the decoded size of each protobuf field from the compiled descriptors.

use std::collections::HashMap;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

/// In-memory sizes of a decoded scalar, and of a `Vec` or `String` without its heap data.
pub(super) const SCALAR_BYTES: usize = 8;
const VEC_BYTES: usize = 24;
/// A string field is treated as a name if its field name contains one of these words.
const NAME_WORDS: [&str; 7] = ["name", "alias", "collection", "database", "field", "group", "role"];
/// Recursion limit for size estimates. Recursive messages are boxed, so their inline size is finite.
const INLINE_DEPTH_MAX: usize = 4;

/// An index into [`MessageLayouts`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LayoutId(usize);

/// A field whose occurrences take memory beyond the message itself and its bytes on the wire.
#[derive(Clone, Copy, Debug)]
pub(super) enum FieldLayout {
    /// `item_bytes` is 0 unless the field is a list.
    Message {
        layout: LayoutId,
        item_bytes: usize,
    },
    Strings,
    /// A name or a list of names. Handlers may clone a name once per item of another list.
    Name {
        item_bytes: usize,
    },
    /// A repeated varint field, which may be packed.
    Varints,
}

impl FieldLayout {
    /// Returns the memory that one length-delimited occurrence adds.
    pub fn item_bytes(self) -> usize {
        match self {
            FieldLayout::Message { item_bytes, .. } | FieldLayout::Name { item_bytes } => item_bytes,
            FieldLayout::Strings => VEC_BYTES,
            FieldLayout::Varints => 0,
        }
    }
}

#[derive(Debug)]
pub struct MessageLayouts {
    ids: HashMap<String, LayoutId>,
    /// The fields of each message, sorted by field number.
    fields: Vec<Vec<(u64, FieldLayout)>>,
}

impl MessageLayouts {
    pub fn new(set: &FileDescriptorSet) -> Self {
        let mut by_name = Vec::new();
        for file in &set.file {
            collect(&format!(".{}", file.package()), &file.message_type, &mut by_name);
        }
        let ids = by_name.iter().enumerate().map(|(index, (name, _))| (name.clone(), LayoutId(index))).collect();
        let builder = LayoutBuilder { ids, messages: by_name.into_iter().map(|(_, message)| message).collect() };
        let fields = builder.messages.iter().map(|message| builder.fields(message)).collect();
        MessageLayouts { ids: builder.ids, fields }
    }

    /// `name` is the full name, with a dot in front.
    pub fn id(&self, name: &str) -> Option<LayoutId> {
        self.ids.get(name).copied()
    }

    pub(super) fn field(&self, message: LayoutId, number: u64) -> Option<FieldLayout> {
        let fields = self.fields.get(message.0)?;
        let index = fields.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        fields.get(index).map(|(_, layout)| *layout)
    }
}

fn collect<'d>(scope: &str, messages: &'d [DescriptorProto], by_name: &mut Vec<(String, &'d DescriptorProto)>) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        collect(&name, &message.nested_type, by_name);
        by_name.push((name, message));
    }
}

fn is_name(field: &FieldDescriptorProto) -> bool {
    let name = field.name().to_ascii_lowercase();
    NAME_WORDS.iter().any(|word| name.contains(word))
}

struct LayoutBuilder<'d> {
    ids: HashMap<String, LayoutId>,
    messages: Vec<&'d DescriptorProto>,
}

impl LayoutBuilder<'_> {
    fn fields(&self, message: &DescriptorProto) -> Vec<(u64, FieldLayout)> {
        let with_number =
            |field: &FieldDescriptorProto| Some((u64::try_from(field.number()).ok()?, self.layout(field)?));
        let mut fields: Vec<_> = message.field.iter().filter_map(with_number).collect();
        fields.sort_by_key(|(number, _)| *number);
        fields
    }

    fn layout(&self, field: &FieldDescriptorProto) -> Option<FieldLayout> {
        let is_list = field.label() == Label::Repeated;
        match field.r#type() {
            Type::Message => {
                let layout = *self.ids.get(field.type_name())?;
                let item_bytes = if is_list { self.size(layout, INLINE_DEPTH_MAX) } else { 0 };
                Some(FieldLayout::Message { layout, item_bytes })
            }
            Type::String if is_name(field) => Some(FieldLayout::Name { item_bytes: usize::from(is_list) * VEC_BYTES }),
            Type::String | Type::Bytes => is_list.then_some(FieldLayout::Strings),
            Type::Double | Type::Float | Type::Fixed32 | Type::Fixed64 | Type::Sfixed32 | Type::Sfixed64 => None,
            _ => is_list.then_some(FieldLayout::Varints),
        }
    }

    fn size(&self, message: LayoutId, depth: usize) -> usize {
        let size_of = |field: &FieldDescriptorProto| match (field.label(), field.r#type()) {
            (Label::Repeated, _) | (_, Type::String | Type::Bytes) => VEC_BYTES,
            (_, Type::Message) if depth > 0 => {
                self.ids.get(field.type_name()).map_or(0, |id| self.size(*id, depth - 1))
            }
            _ => SCALAR_BYTES,
        };
        let fields = self.messages.get(message.0).map_or(&[][..], |message| &message.field);
        fields.iter().map(size_of).sum::<usize>().max(SCALAR_BYTES)
    }
}
