//! The verbs of scenario steps and their arguments.
//!
//! A single table drives parsing, formatting and the output of `vatra-chaos explain`.

use serde::{Deserialize, Serialize};
use toml::Value;
use vatra_protocol::Class;

use crate::hostile::Act;
use crate::scenario::format::error::{FileError, Keys, expected};
use crate::scenario::format::line::LineChange;
use crate::scenario::format::mesh::Version;
use crate::scenario::format::quantity::{Between, Bytes, Offset, Share, Span};
use crate::scenario::format::selector::{Groups, Label, Links, Nodes};
use crate::scenario::format::text::Count;

/// Whether a verb accepts a duration (the `for` key).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasting {
    /// The action is instantaneous, and `for` is rejected.
    No,
    /// `for` is optional. Without it, the effect lasts until `heal` or the end of the run.
    May,
    /// `for` is required.
    Must,
}

/// A row of the verb table: the description of one verb.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Name of the verb.
    pub name: &'static str,
    /// Description of its effect.
    pub about: &'static str,
    /// Whether the verb accepts a duration.
    pub lasting: Lasting,
    /// Arguments of the verb.
    pub parameters: &'static [Parameter],
}

/// The description of one argument of a verb.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    /// Key of the argument in a step table.
    pub key: &'static str,
    /// Verb-specific description; empty if the default description of the key applies.
    means: &'static str,
    /// Name of the argument's Rust type.
    pub kind: &'static str,
    /// Function that describes the valid values.
    pub expected: fn() -> String,
}

impl Parameter {
    /// Returns whether the argument is required.
    #[must_use]
    pub fn is_required(&self) -> bool {
        !self.kind.starts_with("Option")
    }

    /// Returns the description of the argument.
    #[must_use]
    pub fn about(&self) -> &'static str {
        match (self.means.trim(), self.key) {
            ("", "node") if self.is_required() => "the affected nodes",
            ("", "node") => "the affected nodes, in order (default: all)",
            ("", "link") => "the affected links",
            ("", "name") => "a label that distinguishes several of them",
            ("", "restart_after") => {
                "time until the node restarts; without it, the node stays down"
            }
            (means, _) => means,
        }
    }
}

/// A mutable reference to an argument that can contain random choices or node names.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant is named after its type")]
pub enum Open<'a> {
    Nodes(&'a mut Nodes),
    Links(&'a mut Links),
    Groups(&'a mut Groups),
    Span(&'a mut Between<Span>),
}

trait Argument {
    fn open(&mut self) -> Option<Open<'_>> {
        None
    }
}

macro_rules! arguments {
    (open: $($open:ident($type:ty)),+; plain: $($plain:ty),+) => {
        $(impl Argument for $type {
            fn open(&mut self) -> Option<Open<'_>> {
                Some(Open::$open(self))
            }
        })+
        $(impl Argument for $plain {})+
    };
}

arguments! {
    open: Nodes(Nodes), Links(Links), Groups(Groups), Span(Between<Span>);
    plain: LineChange, Label, Offset, Share, Bytes, Version, Act, Class, DiskFault, Unsynced, Rows,
        Damage, Reading, Receiving, Scope
}

impl<const LEAST: u64, const MOST: u64> Argument for Count<LEAST, MOST> {}

impl<T: Argument> Argument for Option<T> {
    fn open(&mut self) -> Option<Open<'_>> {
        self.as_mut().and_then(T::open)
    }
}

macro_rules! words {
    ($($(#[$about:meta])* $name:ident { $($word:ident),+ })+) => {$(
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[expect(missing_docs, reason = "the verb that uses the enum describes its values")]
        pub enum $name { $($word),+ }
    )+};
}

words! {
    /// A kind of disk fault.
    DiskFault { Full, Slow, FsyncDelay, Eio, Flip, Lie }
    /// The part of the unsynced data that survives a power loss.
    Unsynced { Nothing, All, Torn, Random }
    /// A kind of data in a store.
    Rows { Entries, Index }
    /// Corruption of a bundle in transit.
    Damage { None, Truncated, Flipped }
    /// The behaviour of a faulty subscriber.
    Reading { Slow, Never, Reconnects, Lossy }
    /// The behaviour of a faulty webhook receiver.
    Receiving { Dead, Slow, Refuses }
    /// The nodes that a maintenance window covers.
    Scope { Node, Site }
}

macro_rules! verbs {
    ($(
        $(#[doc = $about:literal])+
        $verb:ident = $name:literal, $lasting:ident {
            $($(#[doc = $means:literal])* $key:ident: $type:ty),+ $(,)?
        }
    )+) => {
        /// A verb with its arguments. Arguments are declared in alphabetical order, which fixes the order of random
        /// sampling.
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[expect(missing_docs, reason = "`Parameter::about` describes the common arguments")]
        pub enum Action {$(
            $(#[doc = $about])+
            $verb { $($(#[doc = $means])* $key: $type),+ },
        )+}

        /// All verbs, in the order of the manual.
        pub const ROWS: &[Row] = &[$(Row {
            name: $name,
            about: concat!($($about),+),
            lasting: Lasting::$lasting,
            parameters: &[$(Parameter {
                key: stringify!($key),
                means: concat!($($means),*),
                kind: stringify!($type),
                expected: expected::<$type>,
            }),+],
        }),+];

        impl Action {
            /// Returns the description of the action's verb.
            #[must_use]
            pub fn row(&self) -> &'static Row {
                let name = match self { $(Action::$verb { .. } => $name,)+ };
                ROWS.iter().find(|row| row.name == name).expect("every verb has a row")
            }

            /// Returns the arguments that can contain random choices or node names.
            pub fn open(&mut self) -> Vec<Open<'_>> {
                match self { $(Action::$verb { $($key),+ } => [$($key.open()),+].into_iter().flatten().collect(),)+ }
            }

            /// Returns the keys and TOML values of the arguments, except link settings.
            pub(super) fn values(&self) -> Vec<(&'static str, Value)> {
                let is_own = |(_, value): &(&str, Value)| !value.is_table();
                let all = match self {
                    $(Action::$verb { $($key),+ } => vec![$((stringify!($key), Value::try_from($key))),+],)+
                };
                // Serialising `None` fails, which omits the key.
                all.into_iter().filter_map(|(key, value)| Some((key, value.ok()?))).filter(is_own).collect()
            }

            /// Reads the arguments of `verb` from a step table.
            pub(super) fn read(verb: &str, keys: &mut Keys<'_>) -> Result<Action, FileError> {
                match verb {
                    $($name => Ok(Action::$verb { $($key: keys.take(stringify!($key))?),+ }),)+
                    other => {
                        let known: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
                        Err(FileError::unknown(format!("{}.do", keys.at), other, "verb", &known))
                    }
                }
            }
        }
    };
}

verbs! {
    /// partitions the mesh into groups; nodes that share a group stay connected, so a node in two groups is a bridge
    Partition = "partition", May {
        /// the groups; "*" matches all nodes that no other group names
        groups: Groups,
    }
    /// disconnects nodes from all other nodes, including each other
    Isolate = "isolate", May { node: Nodes }
    /// like isolate, but a real node also cannot reach the receivers of its sinks
    Unplug = "unplug", May { node: Nodes }
    /// cuts all links except those that form a ring
    Ring = "ring", May { node: Option<Nodes> }
    /// cuts all links except those from each node to the next
    Line = "line", May { node: Option<Nodes> }
    /// cuts all links except those to the first node
    Star = "star", May { node: Option<Nodes> }
    /// cuts links; "a->b" cuts one direction only
    Cut = "cut", May { link: Links }
    /// drops all inbound traffic of the node; outbound traffic is unaffected
    Deaf = "deaf", May { node: Nodes }
    /// drops all outbound traffic of the node; inbound traffic is unaffected
    Mute = "mute", May { node: Nodes }
    /// cuts and heals links repeatedly
    Flap = "flap", Must {
        link: Links,
        /// interval between changes, sampled each time
        period: Between<Span>,
    }
    /// disconnects nodes one by one, then reconnects them in a different order
    Swizzle = "swizzle", Must { node: Option<Nodes> }
    /// changes the network conditions of links; accepts the keys of [link.*]
    Set = "set", May {
        link: Links,
        /// the new network conditions
        line: LineChange,
    }
    /// kills the process; data already written to the operating system survives
    Kill = "kill", No { node: Nodes, restart_after: Option<Between<Span>> }
    /// stops the process gracefully
    Stop = "stop", No { node: Nodes, restart_after: Option<Between<Span>> }
    /// starts a node that is down
    Start = "start", No { node: Nodes }
    /// suspends the process while its clock keeps running
    Pause = "pause", Must { node: Nodes }
    /// limits the CPU time of the process
    Cpu = "cpu", May {
        node: Nodes,
        /// fraction of one CPU
        share: Share,
    }
    /// limits the memory of the process
    Memory = "memory", May {
        /// maximum memory
        limit: Bytes,
        node: Nodes,
    }
    /// limits the number of open files of the process
    Fds = "fds", May {
        /// maximum number of open files
        limit: Count<1, 1_000_000>,
        node: Nodes,
    }
    /// injects a disk fault
    Disk = "disk", May {
        /// additional latency (slow, fsync_delay)
        delay: Option<Between<Span>>,
        /// full: writes fail; slow, fsync_delay: writes take longer; eio: some operations fail; flip: some reads are
        /// corrupt; lie: writes reported as durable are lost on power loss
        fault: DiskFault,
        node: Nodes,
        /// fraction of operations affected (eio, flip)
        share: Option<Share>,
    }
    /// cuts the power; unsynced data may be lost
    PowerLoss = "power_loss", No {
        /// the part of the unsynced data that survives (default: random)
        keep: Option<Unsynced>,
        node: Nodes,
        restart_after: Option<Between<Span>>,
    }
    /// restores power and starts a node that is down
    PowerOn = "power_on", No { node: Nodes }
    /// flips bits of data at rest in the store
    Bitflip = "bitflip", No {
        /// number of rows to corrupt (default: 1)
        count: Option<Count<1, 10_000>>,
        node: Nodes,
        /// rows to corrupt: entries, or index for derived data (default: entries)
        rows: Option<Rows>,
    }
    /// truncates the store while the node is down
    Truncate = "truncate", No {
        node: Nodes,
        restart_after: Option<Between<Span>>,
        /// fraction to remove (default: 10%)
        share: Option<Share>,
    }
    /// copies the store for use by restore_disk
    SnapshotDisk = "snapshot_disk", No { name: Option<Label>, node: Nodes }
    /// kills the process and replaces the store with the copy made by snapshot_disk
    RestoreDisk = "restore_disk", No { name: Option<Label>, node: Nodes, restart_after: Option<Between<Span>> }
    /// backs up the store of a running node with the backup command
    Backup = "backup", No { name: Option<Label>, node: Nodes }
    /// stops the node and restores a backup with the restore command
    Restore = "restore", No { name: Option<Label>, node: Nodes, restart_after: Option<Between<Span>> }
    /// kills the process and erases its disk
    WipeDisk = "wipe_disk", No { node: Nodes, restart_after: Option<Between<Span>> }
    /// runs a second process with the same key on a copy of the store
    Clone = "clone", May { node: Nodes }
    /// skews the wall clock; the monotonic clock is unaffected
    Clock = "clock", May {
        /// drift per hour
        drift: Option<Offset>,
        /// step relative to the current offset
        jump: Option<Offset>,
        node: Nodes,
        /// absolute offset
        offset: Option<Offset>,
    }
    /// restarts the node with another software version
    Upgrade = "upgrade", No {
        node: Nodes,
        /// the version to run
        version: Version,
    }
    /// admits the member to the federation and starts its node; until then it is not a member and does not run
    Join = "join", No { node: Nodes }
    /// removes the member from the federation and stops its node
    Leave = "leave", No { node: Nodes }
    /// revokes the key of a node
    Revoke = "revoke", No {
        /// the nodes whose keys are revoked
        key: Nodes,
    }
    /// replaces a member's lost root key; the other members sign an epoch with the new key, which certifies its node
    ReplaceRoot = "replace_root", No { node: Nodes }
    /// replaces the key of a node and restarts it; has no effect until a peer has confirmed that its logs are complete
    RotateKey = "rotate_key", No { node: Nodes }
    /// rotates the sealing key of a member and restarts its node
    Rekey = "rekey", No { node: Nodes }
    /// signs an epoch that sets the retention period, after which ended alerts are pruned
    Retention = "retention", No {
        /// time between hiding a record and deleting its bytes, rounded up to seconds (default: unchanged)
        grace: Option<Between<Span>>,
        /// time for which ended alerts are kept, rounded up to seconds
        period: Between<Span>,
    }
    /// exports the entries of a node to a bundle for offline transfer
    Bundle = "bundle", No { name: Option<Label>, node: Nodes }
    /// imports a bundle created by a "bundle" step
    Import = "import", No {
        /// corruption in transit (default: none)
        damage: Option<Damage>,
        name: Option<Label>,
        node: Nodes,
        /// number of imports (default: 1)
        times: Option<Count<1, 10>>,
    }
    /// publishes alerts on a node in addition to the workload; large batches fill entries as an import does
    Write = "write", No {
        /// number of alerts, published at once (default: 1)
        alerts: Option<Count<1, 10_000>>,
        /// class of the alerts (default: routine)
        class: Option<Class>,
        node: Nodes,
        /// text size of each alert (default: 300B)
        size: Option<Bytes>,
        /// deadline for the alerts to be visible on all running nodes; without it, delivery is not checked
        within: Option<Between<Span>>,
    }
    /// imports a new revision of the same source items, as a daily feed does
    ImportSource = "import_source", No {
        /// number of items in the source (default: 3)
        items: Option<Count<1, 1_000>>,
        node: Nodes,
    }
    /// cancels random alerts of the node's member, about half of them imported
    Cancel = "cancel", No {
        /// number of alerts to select (default: 1)
        alerts: Option<Count<1, 1_000>>,
        node: Nodes,
    }
    /// erases random alerts of the node's member, about half of them imported
    Erase = "erase", No {
        /// number of alerts to select (default: 1)
        alerts: Option<Count<1, 1_000>>,
        node: Nodes,
    }
    /// makes nodes withhold the changes of another member, and releases it at the end
    Quarantine = "quarantine", Must {
        /// also withdraw the changes that arrived within this time before the step
        backdate: Option<Between<Span>>,
        node: Nodes,
        /// the nodes whose members are quarantined
        origin: Nodes,
    }
    /// makes a node listed in mesh.byzantine behave maliciously
    Byz = "byz", May {
        /// the malicious behaviour
        act: Act,
        node: Nodes,
    }
    /// adds a subscriber that reads slowly or not at all
    Subscriber = "subscriber", May {
        /// behaviour of the subscriber
        mode: Reading,
        node: Nodes,
    }
    /// adds a webhook to the node's site, and makes the receivers of that site fail
    Webhook = "webhook", May {
        /// failure mode of the receiver
        mode: Receiving,
        node: Nodes,
    }
    /// announces a maintenance window; the node keeps running
    Maintenance = "maintenance", No {
        node: Nodes,
        /// length of the window, rounded up to seconds
        period: Between<Span>,
        /// the nodes that the window covers (default: node)
        scope: Option<Scope>,
    }
    /// undoes all faults of links, clocks and disks, and starts the nodes that are down; a flap or swizzle goes on
    Heal = "heal", No {
        /// heal only these links
        link: Option<Links>,
        /// heal only these nodes and their links
        node: Option<Nodes>,
    }
    /// checks the invariants that must hold at all times
    Check = "check", No {
        /// nodes that must converge (default: all running nodes)
        node: Option<Nodes>,
        /// deadline for convergence; without it, convergence is not checked
        within: Option<Between<Span>>,
    }
}
