//! Validates field default values against the field's type, range and length. Timestamps are stored as microseconds.

use chrono_tz::Tz;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::schema::value_field::Data;
use roost_state_machine::pb::schema::{DataType, FieldSchema, ValueField};
use roost_state_machine::state::catalog::param_key::MAX_LENGTH;
use roost_state_machine::state::catalog::vector::is_vector;

use super::{geometry, params, times, types};

/// Checks the defaults of all fields like Milvus' RootCoord.
pub(super) fn check(fields: &mut [FieldSchema]) -> Result<(), Rejection> {
    for field in fields {
        let describe = || format!("type:{}, name:{}", types::type_name(field.data_type), field.name);
        if field.data_type == i32::from(DataType::ArrayOfStruct) {
            return Err(Rejection::invalid(format!("Invalid field type, {}", describe())));
        }
        if field.data_type == i32::from(DataType::ArrayOfVector) {
            let detail = format!("ArrayOfVector is only supported in struct array field, {}", describe());
            return Err(Rejection::invalid(detail));
        }
        if field.nullable && field.is_primary_key {
            return Err(Rejection::invalid(format!("primary field not support null, {}", describe())));
        }
        match field.default_value.as_ref().and_then(|value| value.data.as_ref()) {
            Some(_) if field.is_primary_key => {
                return Err(Rejection::invalid(format!("primary field not support default_value, {}", describe())));
            }
            Some(data) => check_default(field, data)?,
            // Some clients send an empty value for every nullable field; it is not a default.
            None => field.default_value = None,
        }
        params::check(field)?;
    }
    Ok(())
}

/// Checks the type, the range and the length of a default.
fn check_default(field: &FieldSchema, data: &Data) -> Result<(), Rejection> {
    let data_type = DataType::try_from(field.data_type).unwrap_or_default();
    match (data_type, data) {
        (DataType::Array | DataType::Json, _) => Err(unsupported_type(field)),
        (vector, _) if is_vector(vector) => Err(unsupported_type(field)),
        (DataType::Geometry, Data::StringData(value)) if geometry::is_well_known_text(value) => Ok(()),
        (DataType::Geometry, _) => Err(Rejection::invalid("invalid default value for geometry field")),
        (DataType::Int8, Data::IntData(value)) => check_range(*value, i8::MIN.into(), i8::MAX.into()),
        (DataType::Int16, Data::IntData(value)) => check_range(*value, i16::MIN.into(), i16::MAX.into()),
        (DataType::VarChar, Data::StringData(value)) => check_length(field, value),
        (DataType::Bool, Data::BoolData(_))
        | (DataType::Int32, Data::IntData(_))
        | (DataType::Int64, Data::LongData(_))
        | (DataType::Float, Data::FloatData(_))
        | (DataType::Double, Data::DoubleData(_))
        | (DataType::Timestamptz, Data::TimestamptzData(_) | Data::StringData(_)) => Ok(()),
        _ => Err(Rejection::invalid(format!(
            "type ({}) of field ({}) is not equal to the type({}) of default_value",
            types::type_name(field.data_type),
            field.name,
            value_type_name(data)
        ))),
    }
}

/// Converts a default of type TIMESTAMPTZ from text to microseconds. A time without an offset is in `zone`.
pub(super) fn resolve_time(field: &mut FieldSchema, zone: Tz) -> Result<(), Rejection> {
    if let Some(text) = time_text(field) {
        let micros = times::parse(text, zone)?;
        field.default_value = Some(ValueField { data: Some(Data::TimestamptzData(micros)) });
    }
    Ok(())
}

fn time_text(field: &FieldSchema) -> Option<&str> {
    let is_time = field.data_type == i32::from(DataType::Timestamptz);
    match field.default_value.as_ref()?.data.as_ref()? {
        Data::StringData(text) if is_time && !text.is_empty() => Some(text),
        _ => None,
    }
}

/// Converts a default of type TIMESTAMPTZ to text in `zone`.
pub(super) fn format_time(field: &mut FieldSchema, zone: Tz) {
    if let Some(Data::TimestamptzData(micros)) = field.default_value.as_ref().and_then(|value| value.data.as_ref())
        && let Some(text) = times::format_timestamp(*micros, zone)
    {
        field.default_value = Some(ValueField { data: Some(Data::StringData(text)) });
    }
}

fn unsupported_type(field: &FieldSchema) -> Rejection {
    let kind = types::type_name(field.data_type);
    let name = &field.name;
    Rejection::invalid(format!("type not support default_value, type:{kind}, name:{name}"))
}

fn check_range(value: i32, lower: i32, upper: i32) -> Result<(), Rejection> {
    if (lower..=upper).contains(&value) {
        return Ok(());
    }
    Err(Rejection::ParameterOutOfRange {
        value: value.to_string(),
        lower: lower.to_string(),
        upper: upper.to_string(),
        detail: "default value out of range".to_owned(),
    })
}

fn check_length(field: &FieldSchema, value: &str) -> Result<(), Rejection> {
    let max = params::get(&field.type_params, MAX_LENGTH).and_then(|text| text.parse::<usize>().ok());
    match max {
        Some(max) if value.len() > max => Err(Rejection::ParameterUnexpected {
            expected: "valid length string".to_owned(),
            actual: "string length exceeds max length".to_owned(),
            detail: format!("the length ({}) of string exceeds max length ({max})", value.len()),
        }),
        _ => Ok(()),
    }
}

fn value_type_name(data: &Data) -> &'static str {
    match data {
        Data::BoolData(_) => "DataType_Bool",
        Data::IntData(_) => "DataType_Int",
        Data::LongData(_) => "DataType_Int64",
        Data::FloatData(_) => "DataType_Float",
        Data::DoubleData(_) => "DataType_Double",
        Data::StringData(_) => "DataType_VarChar",
        // The typo is in Milvus' own message.
        Data::BytesData(_) => "DataType_SJON",
        Data::TimestamptzData(_) => "DataType_Timestamptz",
    }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::common::KeyValuePair;

    use super::*;

    fn with_default(data_type: DataType, data: Data) -> FieldSchema {
        let length = KeyValuePair { key: "max_length".into(), value: "3".into() };
        FieldSchema {
            name: "f".into(),
            data_type: data_type.into(),
            type_params: vec![length],
            default_value: Some(ValueField { data: Some(data) }),
            ..FieldSchema::default()
        }
    }

    fn validate(data_type: DataType, data: Data) -> Result<(), String> {
        check(&mut [with_default(data_type, data)]).map_err(|error| error.reason())
    }

    #[test]
    fn defaults_have_the_type_of_their_field() {
        for (data_type, data) in [
            (DataType::Bool, Data::BoolData(true)),
            (DataType::Int8, Data::IntData(-128)),
            (DataType::Int16, Data::IntData(32767)),
            (DataType::Int32, Data::IntData(1)),
            (DataType::Int64, Data::LongData(1)),
            (DataType::Float, Data::FloatData(1.5)),
            (DataType::Double, Data::DoubleData(1.5)),
            (DataType::VarChar, Data::StringData("abc".into())),
            (DataType::Geometry, Data::StringData("POINT (1 2)".into())),
            (DataType::Timestamptz, Data::TimestamptzData(1)),
        ] {
            assert_eq!(validate(data_type, data), Ok(()), "{data_type:?}");
        }
        let err = |reason: &str| Err(format!("{reason}: invalid parameter"));
        let differs = |field: &str, value: &str| {
            err(&format!("type ({field}) of field (f) is not equal to the type({value}) of default_value"))
        };
        assert_eq!(validate(DataType::Bool, Data::IntData(1)), differs("Bool", "DataType_Int"));
        assert_eq!(validate(DataType::Int64, Data::BytesData(vec![])), differs("Int64", "DataType_SJON"));
        for data_type in [DataType::Array, DataType::Json, DataType::FloatVector] {
            let reason = format!("type not support default_value, type:{}, name:f", data_type.as_str_name());
            assert_eq!(validate(data_type, Data::IntData(1)), err(&reason));
        }
        let geometry = err("invalid default value for geometry field");
        assert_eq!(validate(DataType::Geometry, Data::StringData("POINT".into())), geometry);
    }

    #[test]
    fn a_default_is_within_range_and_length() {
        assert_eq!(
            validate(DataType::Int8, Data::IntData(300)),
            Err("default value out of range: invalid parameter[300 out of range -128 <= value <= 127]".into())
        );
        assert_eq!(
            validate(DataType::VarChar, Data::StringData("abcd".into())),
            Err("the length (4) of string exceeds max length (3): invalid parameter[expected=valid length string]\
                 [actual=string length exceeds max length]"
                .into())
        );
    }

    #[test]
    fn a_time_is_stored_as_microseconds_and_shown_as_text() {
        let mut field = with_default(DataType::Timestamptz, Data::StringData("1970-01-01T08:00:01".into()));
        resolve_time(&mut field, Tz::Asia__Shanghai).unwrap();
        let micros = Data::TimestamptzData(1_000_000);
        assert_eq!(field, with_default(DataType::Timestamptz, micros));
        format_time(&mut field, Tz::UTC);
        assert_eq!(field, with_default(DataType::Timestamptz, Data::StringData("1970-01-01T00:00:01Z".into())));
        let mut other = with_default(DataType::VarChar, Data::StringData("soon".into()));
        resolve_time(&mut other, Tz::UTC).unwrap();
    }

    #[test]
    fn empty_defaults_are_ignored_and_primary_keys_have_neither_defaults_nor_nulls() {
        let mut field = FieldSchema { default_value: Some(ValueField { data: None }), ..FieldSchema::default() };
        check(std::slice::from_mut(&mut field)).unwrap();
        assert_eq!(field.default_value, None);
        let key = FieldSchema { is_primary_key: true, ..with_default(DataType::Int64, Data::LongData(1)) };
        let reason = |key: FieldSchema| check(&mut [key]).unwrap_err().reason();
        let text = "primary field not support default_value, type:Int64, name:f: invalid parameter";
        assert_eq!(reason(key.clone()), text);
        let text = "primary field not support null, type:Int64, name:f: invalid parameter";
        assert_eq!(reason(FieldSchema { nullable: true, ..key }), text);
    }
}
