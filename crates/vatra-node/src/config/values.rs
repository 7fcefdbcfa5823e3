//! Words that a configuration may use, each a type of its own.

/// Declares an enum of words with `ALLOWED`, `parse` and `as_str`.
macro_rules! config_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($(#[$variant_doc])* $variant),+
        }

        impl $name {
            /// All words.
            pub const NAMES: &[&str] = &[$($word),+];

            /// The value of a word.
            pub fn parse(word: &str) -> Option<$name> {
                match word {
                    $($word => Some($name::$variant),)+
                    _ => None,
                }
            }

            /// The word of a value.
            pub fn as_str(self) -> &'static str {
                match self {
                    $($name::$variant => $word),+
                }
            }
        }
    };
}

config_enum!(
    /// Where a node's peers come from.
    PeerSource {
        /// From the charter: every node that a member certifies.
        Charter = "charter",
        /// From the `[[peer]]` sections alone.
        Listed = "listed",
    }
);

config_enum!(
    /// What keeps the store.
    EngineKind {
        /// The default engine.
        Redb = "redb",
        /// The alternative engine; the binary must be built with the feature `sled`.
        Sled = "sled",
        /// Nothing survives a restart: for tests only.
        Memory = "memory",
    }
);

config_enum!(
    /// From which gravity on lines are logged.
    LogLevel {
        /// An operator is needed.
        Error = "error",
        /// Something is odd, and work went on.
        Warn = "warn",
        /// Changes of state.
        Info = "info",
        /// What the node is at.
        Debug = "debug",
        /// Everything.
        Trace = "trace",
    }
);

config_enum!(
    /// What a caller of the API may do; each role includes those before it.
    TokenRole {
        /// Reads and follows streams.
        Subscriber = "subscriber",
        /// Publishes and answers alerts, keeps contacts.
        Contributor = "contributor",
        /// Cuts and heals links in drills.
        Operator = "operator",
        /// Everything.
        Admin = "admin",
    }
);
