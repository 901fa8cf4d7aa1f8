//! TTL by entity: each row expires at the time in the field that the property `ttl_field` names. Searches skip expired
//! rows, and compactions leave them out.

use std::time::{SystemTime, UNIX_EPOCH};

use chrono::DateTime;

use crate::columns::parameter;
use crate::fields::Fields;
use crate::store::Row;
use roost_core::pb::schema::{CollectionSchema, FieldSchema};
use roost_core::state::param_key::TTL_FIELD;

/// The expiry of a row whose field is null.
const NEVER: i64 = i64::MAX;
const FIFTHS: usize = 5;

/// The times of expiry of a collection's rows, in microseconds since the Unix epoch.
pub struct Expiry<'a> {
    fields: &'a Fields,
    field: Option<&'a FieldSchema>,
    now: i64,
}

impl<'a> Expiry<'a> {
    pub fn of(schema: &'a CollectionSchema, fields: &'a Fields) -> Self {
        let name = parameter(&schema.properties, TTL_FIELD);
        let field = schema.fields.iter().find(|field| Some(field.name.as_str()) == name);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Expiry { fields, field, now: i64::try_from(now.as_micros()).unwrap_or(NEVER) }
    }

    pub fn has_passed(&self, row: &Row) -> bool {
        self.time(row).is_some_and(|time| time <= self.now)
    }

    /// Returns when each further fifth of the rows has expired, or nothing if the collection has no such field.
    pub fn quantiles(&self, rows: &[Row]) -> Vec<i64> {
        if self.field.is_none() {
            return Vec::new();
        }
        let mut times: Vec<i64> = rows.iter().map(|row| self.time(row).unwrap_or(NEVER)).collect();
        times.sort_unstable();
        let last_of = |fifth: usize| (times.len() * fifth).div_ceil(FIFTHS).saturating_sub(1);
        (1..=FIFTHS).filter_map(|fifth| times.get(last_of(fifth)).copied()).collect()
    }

    /// Times stay the texts that the client has sent. Only those with an offset count.
    fn time(&self, row: &Row) -> Option<i64> {
        let field = self.field?;
        let value = self.fields.find(row.id)?.value(field);
        DateTime::parse_from_rfc3339(value.as_str()?).ok().map(|time| time.timestamp_micros())
    }
}
