//! One row of the table of Milvus' keys.

/// A key of Milvus' configuration, and what it means for Roost.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// As milvus.yaml spells it. A name that ends with `.*` stands for all keys below it.
    pub name: &'static str,
    /// The value in the shipped milvus.yaml, or Milvus' built-in one if the file lacks the key.
    pub shipped: &'static str,
    /// Older names that Milvus reads if this one is not set, or has its default.
    pub fallbacks: &'static [&'static str],
    pub effect: Effect,
}

/// What a value of a key does.
#[derive(Clone, Copy, Debug)]
pub enum Effect {
    /// It is the value of this setting of Roost.
    Taken { setting: &'static str, form: Form },
    /// Only Milvus' own processes read it.
    ForNodes,
    /// Milvus' coordinators read it, and Roost does not need it, for this reason.
    Unused(&'static str),
    /// Roost cannot do what any value but the shipped one asks for, and to ignore it would harm.
    Refused(&'static str),
}

/// How Milvus reads a value, and thereby how it becomes the value of a setting.
#[derive(Clone, Copy, Debug)]
pub enum Form {
    /// A text, a number, a switch or a list with commas, in the setting's own unit.
    Same,
    /// A number of units of this many milliseconds, for a setting that ends with `_ms`.
    Time(u64),
    /// Go's form of a duration, such as `1m30s`.
    Duration,
    /// A number of units of this many bytes, for a setting that ends with `_bytes`.
    Size(u64),
    /// A number of bytes, or one with `k`, `m` or `g`.
    SizeWithUnit,
    /// For a value that Milvus cleans, or combines with others. Returns `None` to leave the setting alone.
    Computed(fn(value: &str, other: &Lookup<'_>) -> Result<Option<String>, String>),
}

/// Returns the value in force of another key of Milvus, by its name.
pub type Lookup<'a> = dyn Fn(&str) -> String + 'a;

impl Form {
    pub const SECONDS: Form = Form::Time(1000);
    pub const MINUTES: Form = Form::Time(60 * 1000);
    pub const HOURS: Form = Form::Time(60 * 60 * 1000);
    pub const MIB: Form = Form::Size(1 << 20);
    pub const GIB: Form = Form::Size(1 << 30);
}

impl Key {
    /// The key has a counterpart with the same unit.
    pub const fn same(name: &'static str, shipped: &'static str, setting: &'static str) -> Key {
        Key::taken(name, shipped, setting, Form::Same)
    }

    pub const fn taken(name: &'static str, shipped: &'static str, setting: &'static str, form: Form) -> Key {
        Key { name, shipped, fallbacks: &[], effect: Effect::Taken { setting, form } }
    }

    pub const fn for_nodes(name: &'static str, shipped: &'static str) -> Key {
        Key { name, shipped, fallbacks: &[], effect: Effect::ForNodes }
    }

    pub const fn unused(name: &'static str, shipped: &'static str, reason: &'static str) -> Key {
        Key { name, shipped, fallbacks: &[], effect: Effect::Unused(reason) }
    }

    pub const fn refused(name: &'static str, shipped: &'static str, reason: &'static str) -> Key {
        Key { name, shipped, fallbacks: &[], effect: Effect::Refused(reason) }
    }

    pub const fn or(self, fallbacks: &'static [&'static str]) -> Key {
        Key { fallbacks, ..self }
    }
}
