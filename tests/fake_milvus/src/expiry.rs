//! Per-entity TTL: each row expires at the time in the field named by the `ttl_field` property. Searches skip expired
//! rows, and compactions drop them.

use std::time::{SystemTime, UNIX_EPOCH};

use chrono::DateTime;
use roost_state_machine::pb::schema::{CollectionSchema, FieldSchema};
use roost_state_machine::state::catalog::param_key::TTL_FIELD;

use crate::columns::parameter;
use crate::fields::FieldStore;
use crate::store::Row;

/// The expiry of a row whose field is null.
const NEVER: i64 = i64::MAX;
const QUANTILES: usize = 5;

/// The expiry times of a collection's rows, in microseconds since the Unix epoch.
pub struct RowExpiry<'a> {
    fields: &'a FieldStore,
    field: Option<&'a FieldSchema>,
    now: i64,
}

impl<'a> RowExpiry<'a> {
    pub fn new(schema: &'a CollectionSchema, fields: &'a FieldStore) -> Self {
        let name = parameter(&schema.properties, TTL_FIELD);
        let field = schema.fields.iter().find(|field| Some(field.name.as_str()) == name);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        RowExpiry { fields, field, now: i64::try_from(now.as_micros()).unwrap_or(NEVER) }
    }

    pub fn is_expired(&self, row: &Row) -> bool {
        self.expires_at(row).is_some_and(|time| time <= self.now)
    }

    /// Returns the times at which 20%, 40%, ... 100% of the rows have expired. Empty if there is no TTL field.
    pub fn quantiles(&self, rows: &[Row]) -> Vec<i64> {
        if self.field.is_none() {
            return Vec::new();
        }
        let mut times: Vec<i64> = rows.iter().map(|row| self.expires_at(row).unwrap_or(NEVER)).collect();
        times.sort_unstable();
        let last_index = |quantile: usize| (times.len() * quantile).div_ceil(QUANTILES).saturating_sub(1);
        (1..=QUANTILES).filter_map(|quantile| times.get(last_index(quantile)).copied()).collect()
    }

    /// Timestamps are stored as the strings that the client sent. Strings without a UTC offset are ignored.
    fn expires_at(&self, row: &Row) -> Option<i64> {
        let field = self.field?;
        let value = self.fields.find(row.id)?.value(field);
        DateTime::parse_from_rfc3339(value.as_str()?).ok().map(|time| time.timestamp_micros())
    }
}
