//! The parts of descriptor.proto that the access rules need, with Milvus' extension, which prost's own types drop.

use prost::Message;
use roost_state_machine::pb::common::PrivilegeExt;

#[derive(Clone, PartialEq, Message)]
pub(super) struct FileDescriptorSet {
    #[prost(message, repeated, tag = "1")]
    pub files: Vec<FileDescriptor>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct FileDescriptor {
    #[prost(string, tag = "2")]
    pub package: String,
    #[prost(message, repeated, tag = "4")]
    pub messages: Vec<MessageDescriptor>,
    #[prost(message, repeated, tag = "6")]
    pub services: Vec<ServiceDescriptor>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MessageDescriptor {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, repeated, tag = "2")]
    pub fields: Vec<FieldDescriptor>,
    #[prost(message, optional, tag = "7")]
    pub options: Option<MessageOptions>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct FieldDescriptor {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(int32, tag = "3")]
    pub number: i32,
    #[prost(int32, tag = "4")]
    pub label: i32,
    #[prost(int32, tag = "5")]
    pub kind: i32,
    #[prost(string, tag = "6")]
    pub type_name: String,
}

impl FieldDescriptor {
    pub const STRING: i32 = prost_types::field_descriptor_proto::Type::String as i32;
    pub const INT64: i32 = prost_types::field_descriptor_proto::Type::Int64 as i32;
    pub const REPEATED: i32 = prost_types::field_descriptor_proto::Label::Repeated as i32;
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MessageOptions {
    #[prost(message, optional, tag = "1001")]
    pub privilege: Option<PrivilegeExt>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ServiceDescriptor {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, repeated, tag = "2")]
    pub methods: Vec<MethodDescriptor>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MethodDescriptor {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub input: String,
}

impl MessageDescriptor {
    /// Returns the number of the field with this name and type.
    pub fn number(&self, name: &str, kind: i32) -> Option<u32> {
        let field = self.fields.iter().find(|field| field.name == name && field.kind == kind)?;
        u32::try_from(field.number).ok()
    }
}
