//! The verbs of steps with their arguments. What is written here is what files are read by, what they are printed
//! by, and what `sim explain` tells.

use serde::{Deserialize, Serialize};
use toml::Value;

use vatra_model::Class;

use crate::scenario::format::error::{FileError, Keys, expected};
use crate::scenario::format::line::LineChange;
use crate::scenario::format::mesh::Version;
use crate::scenario::format::quantity::{Between, Bytes, Offset, Share, Span};
use crate::scenario::format::selector::{Groups, Label, Links, Nodes};
use crate::scenario::format::text::Count;
use crate::sim::hostile::Act;

/// Whether a step ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasting {
    /// It is over at once: `for` makes no sense.
    No,
    /// With `for` it is undone after that time, without it lasts until `heal` or the end.
    May,
    /// `for` must say how long.
    Must,
}

/// What is known of a verb.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Its name.
    pub name: &'static str,
    /// What it does, in words.
    pub about: &'static str,
    /// Whether it ends by itself.
    pub lasting: Lasting,
    /// Its arguments.
    pub parameters: &'static [Parameter],
}

/// One argument of a verb.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    /// Its key.
    pub key: &'static str,
    /// What it means, in words, if it means something else than for most verbs.
    means: &'static str,
    /// Its type in Rust.
    pub kind: &'static str,
    /// What a value looks like, in words.
    pub expected: fn() -> String,
}

impl Parameter {
    /// Whether it must be there.
    #[must_use]
    pub fn is_required(&self) -> bool {
        !self.kind.starts_with("Option")
    }

    /// What it means, in words.
    #[must_use]
    pub fn about(&self) -> &'static str {
        match (self.means.trim(), self.key) {
            ("", "node") if self.is_required() => "the affected nodes",
            ("", "node") => "the affected nodes, in order (default: all)",
            ("", "link") => "the affected links",
            ("", "name") => "a label that distinguishes several of them",
            ("", "restart_after") => "time until the node restarts; without it, the node stays down",
            (means, _) => means,
        }
    }
}

/// An argument that is drawn, or that names nodes.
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
        Damage, Reading, Receiving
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
    /// How a disk goes wrong.
    DiskFault { Full, Slow, FsyncDelay, Eio, Flip, Lie }
    /// What a power cut leaves of what was not synced.
    Unsynced { Nothing, All, Torn, Random }
    /// What a store holds.
    Rows { Entries, Index }
    /// What may happen to a bundle on its way.
    Damage { None, Truncated, Flipped }
    /// How a subscriber reads.
    Reading { Slow, Never, Reconnects }
    /// How a webhook's receiver fails.
    Receiving { Dead, Slow, Refuses }
}

macro_rules! verbs {
    ($(
        $(#[doc = $about:literal])+
        $verb:ident = $name:literal, $lasting:ident {
            $($(#[doc = $means:literal])* $key:ident: $type:ty),+ $(,)?
        }
    )+) => {
        /// A verb with its arguments, which stand in the order of their names: chance draws them in it.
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
            /// What is known of its verb.
            #[must_use]
            pub fn row(&self) -> &'static Row {
                let name = match self { $(Action::$verb { .. } => $name,)+ };
                ROWS.iter().find(|row| row.name == name).expect("every verb has a row")
            }

            /// What chance draws in it, and what names nodes.
            pub fn open(&mut self) -> Vec<Open<'_>> {
                match self { $(Action::$verb { $($key),+ } => [$($key.open()),+].into_iter().flatten().collect(),)+ }
            }

            /// Keys and values as a file writes them, but for those of lines.
            pub(super) fn values(&self) -> Vec<(&'static str, Value)> {
                let is_own = |(_, value): &(&str, Value)| !value.is_table();
                let all = match self {
                    $(Action::$verb { $($key),+ } => vec![$((stringify!($key), Value::try_from($key))),+],)+
                };
                // An option that is none has no value.
                all.into_iter().filter_map(|(key, value)| Some((key, value.ok()?))).filter(is_own).collect()
            }

            /// Reads the arguments of a verb.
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
    /// cuts the mesh into groups; nodes that share a group stay connected, so that a node in two groups is a bridge
    Partition = "partition", May {
        /// the groups; "*" is everybody whom no other group names
        groups: Groups,
    }
    /// cuts nodes off from everybody, from each other too
    Isolate = "isolate", May { node: Nodes }
    /// leaves only the lines of a ring
    Ring = "ring", May { node: Option<Nodes> }
    /// leaves only the lines from each node to the next
    Line = "line", May { node: Option<Nodes> }
    /// leaves only the lines to the first node
    Star = "star", May { node: Option<Nodes> }
    /// cuts lines, "a->b" in one direction only
    Cut = "cut", May { link: Links }
    /// nothing reaches the node, what it sends gets out
    Deaf = "deaf", May { node: Nodes }
    /// nothing that the node sends gets out, it still hears
    Mute = "mute", May { node: Nodes }
    /// cuts and heals lines again and again
    Flap = "flap", Must {
        link: Links,
        /// time from one change to the next, drawn each time
        period: Between<Span>,
    }
    /// cuts nodes off one after another, and lets them back in another order
    Swizzle = "swizzle", Must { node: Option<Nodes> }
    /// makes lines other ones: takes the keys of [link.*]
    Set = "set", May {
        link: Links,
        /// what they become
        line: LineChange,
    }
    /// ends the process without a word; what it had handed to the system is kept
    Kill = "kill", No { node: Nodes, restart_after: Option<Between<Span>> }
    /// ends the process in good order
    Stop = "stop", No { node: Nodes, restart_after: Option<Between<Span>> }
    /// starts a node that is down
    Start = "start", No { node: Nodes }
    /// stops the process for a while; its clock goes on
    Pause = "pause", Must { node: Nodes }
    /// leaves the process only a share of a processor
    Cpu = "cpu", May {
        node: Nodes,
        /// of one processor
        share: Share,
    }
    /// limits the memory of the process
    Memory = "memory", May {
        /// how much it may have
        limit: Bytes,
        node: Nodes,
    }
    /// limits the open files of the process
    Fds = "fds", May {
        /// how many it may have
        limit: Count<1, 1_000_000>,
        node: Nodes,
    }
    /// makes the disk a bad one
    Disk = "disk", May {
        /// how much longer (slow, fsync_delay)
        delay: Option<Between<Span>>,
        /// full: writes fail; slow, fsync_delay: they take longer; eio: some fail; flip: some come back changed; lie:
        /// what it calls written is lost with the power
        fault: DiskFault,
        node: Nodes,
        /// how many (eio, flip)
        share: Option<Share>,
    }
    /// cuts the power: what was not synced may be gone
    PowerLoss = "power_loss", No {
        /// what is left of what was not synced; random by default
        keep: Option<Unsynced>,
        node: Nodes,
        restart_after: Option<Between<Span>>,
    }
    /// gives power back: starts a node that is down
    PowerOn = "power_on", No { node: Nodes }
    /// flips bits at rest in the store
    Bitflip = "bitflip", No {
        /// how many rows it hits; 1 by default
        count: Option<Count<1, 10_000>>,
        node: Nodes,
        /// which ones: entries, or what follows from them (index); entries by default
        rows: Option<Rows>,
    }
    /// cuts off the end of the store while the node is down
    Truncate = "truncate", No {
        node: Nodes,
        restart_after: Option<Between<Span>>,
        /// how much of it; 10% by default
        share: Option<Share>,
    }
    /// copies the store, for restore_disk
    SnapshotDisk = "snapshot_disk", No { name: Option<Label>, node: Nodes }
    /// ends the process and puts the copy of snapshot_disk in place of the store
    RestoreDisk = "restore_disk", No { name: Option<Label>, node: Nodes, restart_after: Option<Between<Span>> }
    /// backs the store up by command, while the node runs
    Backup = "backup", No { name: Option<Label>, node: Nodes }
    /// stops the node and restores that backup by command
    Restore = "restore", No { name: Option<Label>, node: Nodes, restart_after: Option<Between<Span>> }
    /// ends the process and leaves it an empty disk
    WipeDisk = "wipe_disk", No { node: Nodes, restart_after: Option<Between<Span>> }
    /// runs a second process with the same key from a copy of the store
    Clone = "clone", May { node: Nodes }
    /// makes the wall clock a wrong one; the monotonic clock stays
    Clock = "clock", May {
        /// gains this much each hour
        drift: Option<Offset>,
        /// this much more than before
        jump: Option<Offset>,
        node: Nodes,
        /// wrong by this much
        offset: Option<Offset>,
    }
    /// restarts the node as another version
    Upgrade = "upgrade", No {
        node: Nodes,
        /// which version
        version: Version,
    }
    /// the federation takes the member in, and its node starts; it is neither before
    Join = "join", No { node: Nodes }
    /// the federation lets the member go, and its node stops
    Leave = "leave", No { node: Nodes }
    /// the federation revokes the key of a node
    Revoke = "revoke", No {
        /// whose key
        key: Nodes,
    }
    /// the member has lost its root key; the others sign an epoch with a new one, which certifies its node
    ReplaceRoot = "replace_root", No { node: Nodes }
    /// writes what a node holds to a file, to be carried by hand
    Bundle = "bundle", No { name: Option<Label>, node: Nodes }
    /// reads a file of "bundle" at a node
    Import = "import", No {
        /// what happened to it on its way; none by default
        damage: Option<Damage>,
        name: Option<Label>,
        node: Nodes,
        /// how often; once by default
        times: Option<Count<1, 10>>,
    }
    /// somebody at a node writes alerts, beside the workload; many at once fill entries as an import does
    Write = "write", No {
        /// how many, all at once; 1 by default
        alerts: Option<Count<1, 10_000>>,
        /// how urgent they are; routine by default
        class: Option<Class>,
        node: Nodes,
        /// text of each; 300B by default
        size: Option<Bytes>,
        /// time for them to be shown wherever a node runs; without, nobody waits for that
        within: Option<Between<Span>>,
    }
    /// a node named in mesh.byzantine turns hostile
    Byz = "byz", May {
        /// what it does
        act: Act,
        node: Nodes,
    }
    /// a subscriber that reads slowly, or never
    Subscriber = "subscriber", May {
        /// how it reads
        mode: Reading,
        node: Nodes,
    }
    /// a webhook's receiver that fails
    Webhook = "webhook", May {
        /// how it fails
        mode: Receiving,
        node: Nodes,
    }
    /// undoes what is broken: all lines, clocks and disks, and starts what is down
    Heal = "heal", No {
        /// only these lines, and nothing else
        link: Option<Links>,
        /// only these nodes and their lines
        node: Option<Nodes>,
    }
    /// checks the invariants that hold at any time
    Check = "check", No {
        /// these nodes must come to hold the same; all that run by default
        node: Option<Nodes>,
        /// time for that; without, nobody waits for them to agree
        within: Option<Between<Span>>,
    }
}
