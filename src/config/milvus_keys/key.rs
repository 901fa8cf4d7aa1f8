//! The entry type of the Milvus key table: a key, its default, and how Roost treats it.

/// A Milvus configuration key and its effect on Roost.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// The name as spelled in milvus.yaml. A name that ends with `.*` is a group and matches all keys below it.
    pub name: &'static str,
    /// The default in the milvus.yaml that Milvus ships, or the compiled-in default if that file lacks the key.
    pub shipped: &'static str,
    /// Legacy names that Milvus reads if this key is unset or has its default.
    pub fallbacks: &'static [&'static str],
    pub effect: KeyEffect,
}

/// How Roost treats a Milvus key.
#[derive(Clone, Copy, Debug)]
pub enum KeyEffect {
    /// The key provides the value of a Roost setting.
    Mapped { setting: &'static str, format: Format },
    /// Only Milvus' own processes read the key.
    ForNodes,
    /// Roost ignores this coordinator key, for the given reason.
    Unused(&'static str),
    /// Any non-default value is an error, because Roost cannot honor it and ignoring it would be harmful.
    Refused(&'static str),
}

/// The format of a Milvus value, which determines how it is converted to a Roost setting.
#[derive(Clone, Copy, Debug)]
pub enum Format {
    /// A string, number, boolean or comma-separated list that needs no unit conversion.
    AsIs,
    /// A number that is multiplied by this factor to get milliseconds, for a setting that ends with `_ms`.
    Time(u64),
    /// Like `Time`, but the shipped value leaves the setting at Roost's own default.
    TimeIfChanged(u64),
    /// A Go duration, such as `1m30s`.
    Duration,
    /// A number that is multiplied by this factor to get bytes, for a setting that ends with `_bytes`.
    Size(u64),
    /// A byte count with an optional `k`, `m` or `g` suffix.
    SizeWithUnit,
    /// For a value that Milvus sanitizes or combines with other keys. Returns `None` to leave the setting unchanged.
    Custom(fn(value: &str, other: &KeyLookup<'_>) -> Result<Option<String>, String>),
}

/// Returns the effective value of another Milvus key by name.
pub type KeyLookup<'a> = dyn Fn(&str) -> String + 'a;

impl Format {
    pub const SECONDS: Format = Format::Time(1000);
    pub const HOURS: Format = Format::Time(60 * 60 * 1000);
    pub const MIB: Format = Format::Size(1 << 20);
}

impl KeySpec {
    /// A key that maps to a Roost setting without unit conversion.
    pub const fn as_is(name: &'static str, shipped: &'static str, setting: &'static str) -> KeySpec {
        KeySpec::mapped(name, shipped, setting, Format::AsIs)
    }

    pub const fn mapped(name: &'static str, shipped: &'static str, setting: &'static str, format: Format) -> KeySpec {
        KeySpec { name, shipped, fallbacks: &[], effect: KeyEffect::Mapped { setting, format } }
    }

    pub const fn for_nodes(name: &'static str, shipped: &'static str) -> KeySpec {
        KeySpec { name, shipped, fallbacks: &[], effect: KeyEffect::ForNodes }
    }

    pub const fn unused(name: &'static str, shipped: &'static str, reason: &'static str) -> KeySpec {
        KeySpec { name, shipped, fallbacks: &[], effect: KeyEffect::Unused(reason) }
    }

    pub const fn refused(name: &'static str, shipped: &'static str, reason: &'static str) -> KeySpec {
        KeySpec { name, shipped, fallbacks: &[], effect: KeyEffect::Refused(reason) }
    }

    pub const fn or(self, fallbacks: &'static [&'static str]) -> KeySpec {
        KeySpec { fallbacks, ..self }
    }
}
