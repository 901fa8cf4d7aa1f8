//! Converts template values, which a client sends for the `{name}` placeholders in a filter.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::proxy::rows::TemplateValue;
use crate::proxy::rows::template_list::Items;
use crate::proxy::rows::template_value::Kind;

/// Returns the values that are constants, or lists of constants.
pub fn constants(templates: &BTreeMap<String, TemplateValue>) -> BTreeMap<&str, Value> {
    templates.iter().filter_map(|(name, value)| Some((name.as_str(), constant(value)?))).collect()
}

fn constant(value: &TemplateValue) -> Option<Value> {
    Some(match value.kind.as_ref()? {
        Kind::Flag(flag) => (*flag).into(),
        Kind::Integer(integer) => (*integer).into(),
        Kind::Float(float) => (*float).into(),
        Kind::Text(text) => text.as_str().into(),
        Kind::List(list) => match &list.items {
            None => Value::Array(Vec::new()),
            Some(Items::Flags(flags)) => flags.data.as_slice().into(),
            Some(Items::Integers(integers)) => integers.data.as_slice().into(),
            Some(Items::Floats(floats)) => floats.data.as_slice().into(),
            Some(Items::Texts(texts)) => texts.data.as_slice().into(),
            Some(Items::Lists(_) | Items::Documents(_)) => return None,
        },
    })
}
