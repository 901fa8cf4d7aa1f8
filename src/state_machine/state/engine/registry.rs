//! The macros that turn a subject's rows into the enums that are stored, their dispatch and their conversions.
//!
//! A value is stored as the tags of its rows, outermost first, and then its fields in order. A released row therefore
//! keeps its tag, its fields and their order, and new rows are appended.

/// A row of `commands!`.
pub trait Tagged {
    const TAG: u8;
}

/// serde numbers variants by their position, so a row that is moved or removed must not compile.
pub(crate) const fn assert_consecutive(tags: &[u8]) {
    let mut position = 0;
    while position < tags.len() {
        assert!(tags[position] as usize == position, "tags count up from 0: append the row, with the next tag");
        position += 1;
    }
}

/// Declares the commands of a subject. Each has a row, `TAG => Variant(Type),` and implements `Apply`.
macro_rules! commands {
    (
        $(#[$meta:meta])*
        pub enum $name:ident in Command { $($tag:literal => $variant:ident($command:ty),)+ }
    ) => {
        $crate::state::engine::registry::commands! {
            $(#[$meta])*
            pub enum $name { $($tag => $variant($command),)+ }
        }
        $(impl From<$command> for $crate::state::Command {
            fn from(command: $command) -> Self {
                $name::$variant(command).into()
            }
        })+
    };
    (
        $(#[$meta:meta])*
        pub enum $name:ident { $($tag:literal => $variant:ident($command:ty),)+ }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub enum $name {
            $($variant($command),)+
        }

        const _: () = {
            use $crate::state::engine::context::{ApplyError, CommandContext};
            use $crate::state::engine::definition::{Apply, Flags};
            use $crate::state::engine::registry::{Tagged, assert_consecutive};
            use $crate::state::engine::reply::Reply;

            assert_consecutive(&[$($tag),+]);

            impl Apply for $name {
                const NAME: &'static str = stringify!($name);
                type Reply = Reply;

                fn flags(&self) -> Flags {
                    match self { $($name::$variant(command) => Apply::flags(command),)+ }
                }

                fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Reply, ApplyError> {
                    match self { $($name::$variant(command) => Apply::apply(command, ctx).map(Into::into),)+ }
                }

                fn name(&self) -> &'static str {
                    match self { $($name::$variant(command) => Apply::name(command),)+ }
                }

                fn is_registration(&self) -> bool {
                    match self { $($name::$variant(command) => Apply::is_registration(command),)+ }
                }
            }

            impl std::fmt::Display for $name {
                fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                    match self { $($name::$variant(command) => std::fmt::Display::fmt(command, f),)+ }
                }
            }

            $(impl Tagged for $command {
                const TAG: u8 = $tag;
            }

            impl From<$command> for $name {
                fn from(command: $command) -> Self {
                    $name::$variant(command)
                }
            })+
        };
    };
}

/// Declares the replies of a subject. A row `TAG => Name { field: Type },` or `TAG => Name,` is a variant of the enum,
/// and also a struct of that name, for commands that always give this reply. `TAG => Name(Type),` is only a variant.
macro_rules! replies {
    (
        $(#[$meta:meta])*
        pub enum $name:ident $(in Reply::$outer:ident)? {
            $($(#[$doc:meta])* $tag:literal => $variant:ident $({ $($fields:tt)* })? $(($($value:tt)*))?,)+
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub enum $name {
            $($(#[$doc])* $variant $({ $($fields)* })? $(($($value)*))?,)+
        }

        const _: () = $crate::state::engine::registry::assert_consecutive(&[$($tag),+]);

        $($crate::state::engine::registry::replies! {
            @struct $name $(#[$doc])* $variant $({ $($fields)* })? $(($($value)*))?
        })+

        $(impl From<$name> for $crate::state::Reply {
            fn from(reply: $name) -> Self {
                Self::$outer(reply)
            }
        }

        impl $crate::state::StoredReply for $name {
            fn from_stored(reply: $crate::state::Reply) -> Result<Self, $crate::state::Reply> {
                match reply {
                    $crate::state::Reply::$outer(reply) => Ok(reply),
                    other => Err(other),
                }
            }
        })?
    };
    (@struct $name:ident $(#[$doc:meta])* $variant:ident ($($value:tt)*)) => {};
    (@struct $name:ident $(#[$doc:meta])* $variant:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $variant;

        $crate::state::engine::registry::outcomes! { @convert $variant of $name { [$variant] $variant {} } }
    };
    (@struct $name:ident $(#[$doc:meta])* $variant:ident { $($(#[$note:meta])* $field:ident: $kind:ty),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $variant {
            $($(#[$note])* pub $field: $kind,)*
        }

        $crate::state::engine::registry::outcomes! { @convert $variant of $name { [$variant] $variant { $($field)* } } }
    };
}

/// Declares the reply of a command that can end in several ways, as those rows of its subject's `replies!`.
macro_rules! outcomes {
    (
        $(#[$meta:meta])*
        pub enum $name:ident of $stored:ident {
            $($(#[$doc:meta])* $variant:ident $({ $($(#[$note:meta])* $field:ident: $kind:ty),* $(,)? })?,)+
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$doc])* $variant $({ $($(#[$note])* $field: $kind,)* })?,)+
        }

        $crate::state::engine::registry::outcomes! {
            @convert $name of $stored { $([$name::$variant] $variant { $($($field)*)? })+ }
        }
    };
    (@convert $name:ident of $stored:ident { $([$($own:tt)+] $variant:ident { $($field:ident)* })+ }) => {
        impl From<$name> for $crate::state::Reply {
            fn from(reply: $name) -> Self {
                match reply { $($($own)+ { $($field),* } => $stored::$variant { $($field),* }.into(),)+ }
            }
        }

        impl $crate::state::StoredReply for $name {
            fn from_stored(reply: $crate::state::Reply) -> Result<Self, $crate::state::Reply> {
                #[allow(unreachable_patterns, reason = "a subject may have no other reply")]
                match <$stored as $crate::state::StoredReply>::from_stored(reply)? {
                    $($stored::$variant { $($field),* } => Ok($($own)+ { $($field),* }),)+
                    other => Err(other.into()),
                }
            }
        }
    };
}

pub(crate) use {commands, outcomes, replies};
