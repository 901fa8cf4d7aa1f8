//! What the fields of each message take in memory, estimated from the compiled descriptors.

use std::collections::HashMap;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

/// The sizes of a number, and of a `Vec` or a `String` without its content.
pub(super) const NUMBER_BYTES: usize = 8;
const LIST_BYTES: usize = 24;
/// A text is a name if its field has one of these words.
const NAME_WORDS: [&str; 7] = ["name", "alias", "collection", "database", "field", "group", "role"];
/// A message that contains itself is boxed, so its size has an end.
const INLINE_DEPTH_MAX: usize = 4;

/// The place of a message in [`Layouts`].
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
    Texts,
    /// A name, or a list of them. Handlers copy names for the items of other lists.
    Name {
        item_bytes: usize,
    },
    /// Numbers of variable length, which may be packed.
    Numbers,
}

impl FieldLayout {
    /// Returns what one occurrence with a length adds.
    pub fn item_bytes(self) -> usize {
        match self {
            FieldLayout::Message { item_bytes, .. } | FieldLayout::Name { item_bytes } => item_bytes,
            FieldLayout::Texts => LIST_BYTES,
            FieldLayout::Numbers => 0,
        }
    }
}

/// The layouts of all messages.
#[derive(Debug)]
pub struct Layouts {
    ids: HashMap<String, LayoutId>,
    /// Each sorted by the fields' numbers.
    fields: Vec<Vec<(u64, FieldLayout)>>,
}

impl Layouts {
    pub fn new(set: &FileDescriptorSet) -> Self {
        let mut named = Vec::new();
        for file in &set.file {
            collect(&format!(".{}", file.package()), &file.message_type, &mut named);
        }
        let ids = named.iter().enumerate().map(|(place, (name, _))| (name.clone(), LayoutId(place))).collect();
        let known = Known { ids, messages: named.into_iter().map(|(_, message)| message).collect() };
        let fields = known.messages.iter().map(|message| known.fields(message)).collect();
        Layouts { ids: known.ids, fields }
    }

    /// `name` is the full name, with a dot in front.
    pub fn id(&self, name: &str) -> Option<LayoutId> {
        self.ids.get(name).copied()
    }

    pub(super) fn field(&self, message: LayoutId, number: u64) -> Option<FieldLayout> {
        let fields = self.fields.get(message.0)?;
        let place = fields.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        fields.get(place).map(|(_, layout)| *layout)
    }
}

fn collect<'d>(scope: &str, messages: &'d [DescriptorProto], named: &mut Vec<(String, &'d DescriptorProto)>) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        collect(&name, &message.nested_type, named);
        named.push((name, message));
    }
}

fn is_name(field: &FieldDescriptorProto) -> bool {
    let name = field.name().to_ascii_lowercase();
    NAME_WORDS.iter().any(|word| name.contains(word))
}

struct Known<'d> {
    ids: HashMap<String, LayoutId>,
    messages: Vec<&'d DescriptorProto>,
}

impl Known<'_> {
    fn fields(&self, message: &DescriptorProto) -> Vec<(u64, FieldLayout)> {
        let numbered = |field: &FieldDescriptorProto| Some((u64::try_from(field.number()).ok()?, self.layout(field)?));
        let mut fields: Vec<_> = message.field.iter().filter_map(numbered).collect();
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
            Type::String if is_name(field) => Some(FieldLayout::Name { item_bytes: usize::from(is_list) * LIST_BYTES }),
            Type::String | Type::Bytes => is_list.then_some(FieldLayout::Texts),
            Type::Double | Type::Float | Type::Fixed32 | Type::Fixed64 | Type::Sfixed32 | Type::Sfixed64 => None,
            _ => is_list.then_some(FieldLayout::Numbers),
        }
    }

    fn size(&self, message: LayoutId, depth: usize) -> usize {
        let size_of = |field: &FieldDescriptorProto| match (field.label(), field.r#type()) {
            (Label::Repeated, _) | (_, Type::String | Type::Bytes) => LIST_BYTES,
            (_, Type::Message) if depth > 0 => {
                self.ids.get(field.type_name()).map_or(0, |id| self.size(*id, depth - 1))
            }
            _ => NUMBER_BYTES,
        };
        let fields = self.messages.get(message.0).map_or(&[][..], |message| &message.field);
        fields.iter().map(size_of).sum::<usize>().max(NUMBER_BYTES)
    }
}
