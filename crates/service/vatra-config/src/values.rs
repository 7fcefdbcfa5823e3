//! Enums for the configuration settings that take one of a fixed set of strings.

/// Declares an enum with a string for each variant, together with `NAMES`, `parse` and `as_str`.
macro_rules! config_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($(#[$variant_doc])* $variant),+
        }

        impl $name {
            /// Names of all variants, as written in the configuration.
            pub const NAMES: &[&str] = &[$($word),+];

            /// Returns the variant with this name, if there is one.
            pub fn parse(word: &str) -> Option<$name> {
                match word {
                    $($word => Some($name::$variant),)+
                    _ => None,
                }
            }

            /// Returns the name of the variant, as written in the configuration.
            pub fn as_str(self) -> &'static str {
                match self {
                    $($name::$variant => $word),+
                }
            }
        }
    };
}

config_enum!(
    /// How a node finds its peers.
    PeerDiscovery {
        /// Any node certified by a member of the charter.
        Charter = "charter",
        /// Only the nodes listed in `[[peer]]` tables.
        Listed = "listed",
    }
);

config_enum!(
    /// Storage engine of the store.
    EngineKind {
        /// redb, the default engine.
        Redb = "redb",
        /// sled, which requires a binary built with the `sled` feature.
        Sled = "sled",
        /// In-memory engine for tests. All data is lost on restart.
        Memory = "memory",
    }
);

config_enum!(
    /// Minimum level of logged messages.
    LogLevel {
        /// Failures that require operator action.
        Error = "error",
        /// Unexpected conditions that the node continued from.
        Warn = "warn",
        /// State changes.
        Info = "info",
        /// Details of ongoing work.
        Debug = "debug",
        /// All messages.
        Trace = "trace",
    }
);

config_enum!(
    /// Role of an API client. To compare permissions, convert it to a [`Role`](vatra_api_types::Role).
    TokenRole {
        /// Can only post the notifications of Alertmanager.
        AlarmSender = "alarm-sender",
        /// Can only do what `vatra verify` needs.
        Verifier = "verifier",
        /// Can only read the alerts that are not sealed, without names and responses.
        Constituent = "constituent",
        /// Can read records and follow streams.
        Subscriber = "subscriber",
        /// Can also publish and respond to alerts, and manage contacts.
        Contributor = "contributor",
        /// Can also cut and heal links in drills.
        Operator = "operator",
        /// Has all permissions.
        Admin = "admin",
    }
);

impl From<TokenRole> for vatra_api_types::Role {
    fn from(role: TokenRole) -> Self {
        match role {
            TokenRole::AlarmSender => Self::AlarmSender,
            TokenRole::Verifier => Self::Verifier,
            TokenRole::Constituent => Self::Constituent,
            TokenRole::Subscriber => Self::Subscriber,
            TokenRole::Contributor => Self::Contributor,
            TokenRole::Operator => Self::Operator,
            TokenRole::Admin => Self::Admin,
        }
    }
}
