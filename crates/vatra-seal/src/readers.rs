//! The readers of a sealed log: an audience, with the key to which each member's wrap goes.

use vatra_model::charter::Charter;
use vatra_model::exercise::Exercise;
use vatra_model::{Audience, MemberCode};

use crate::keys;

/// Bytes of one reader in the head of a log: code and key.
pub(crate) const READER_BYTES: usize = 8 + 32;
/// Stands for the key of a member without a wrap; it is of small order, so nobody can use it.
const NO_KEY: [u8; 32] = [0; 32];

/// An audience with its members' sealing keys. Other keys make another log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Readers {
    audience: Audience,
    keys: Vec<[u8; 32]>,
}

impl Readers {
    /// The members of an audience under a charter. No wrap goes to one that has left, is held back or has an unusable key.
    /// Takes about 0.1 ms for each member.
    #[must_use]
    pub fn from_charter(audience: &Audience, charter: &Charter, withheld: &[MemberCode]) -> Readers {
        Readers::with_keys(audience, |member| charter.sealing_key(member).filter(|_| !withheld.contains(&member)))
    }

    /// The same with keys of the caller's choice.
    pub fn with_keys(audience: &Audience, key_of: impl Fn(MemberCode) -> Option<[u8; 32]>) -> Readers {
        let is_usable = |key: &[u8; 32]| keys::sender(key, &[], &[0; 32]).is_some();
        let keys = audience.members().iter().map(|member| key_of(*member).filter(is_usable).unwrap_or(NO_KEY));
        Readers { audience: audience.clone(), keys: keys.collect() }
    }

    /// All members, with a wrap or without.
    #[must_use]
    pub fn audience(&self) -> &Audience {
        &self.audience
    }

    /// The key to which a member's wrap goes, if it gets one.
    #[must_use]
    pub fn key_of(&self, member: MemberCode) -> Option<&[u8; 32]> {
        self.audience.members().binary_search(&member).ok().map(|index| &self.keys[index]).filter(|key| **key != NO_KEY)
    }

    /// Members that are named and can open nothing: they have no wrap, or one to a key that was never theirs.
    #[must_use]
    pub fn without_key(&self, charter: &Charter) -> Vec<MemberCode> {
        let can_open =
            |member: MemberCode| self.key_of(member).is_some_and(|key| charter.knows_sealing_key(member, key));
        self.audience.members().iter().copied().filter(|member| !can_open(*member)).collect()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8; 32]> {
        self.keys.iter().filter(|key| **key != NO_KEY)
    }

    /// Wraps in entry 0: 4, 8, 16, 32 or 64, so that relays cannot count the readers.
    pub(crate) fn wrap_count(&self) -> usize {
        self.keys.len().next_power_of_two().max(4)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.audience
            .members()
            .iter()
            .zip(&self.keys)
            .flat_map(|(member, key)| [&member.padded()[..], key].concat())
            .chain(self.audience.exercise().into_iter().flat_map(|exercise| exercise.name.bytes()))
            .collect()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Readers> {
        let reader = |bytes: &[u8]| {
            let (code, key) = bytes.split_last_chunk::<32>()?;
            Some((std::str::from_utf8(code).ok()?.trim_end_matches('\0').parse::<MemberCode>().ok()?, *key))
        };
        // The name of an exercise follows the readers, and is shorter than one of them.
        let readers = bytes.chunks_exact(READER_BYTES);
        let exercise = std::str::from_utf8(readers.remainder()).ok().and_then(|name| Exercise::from_name(name).ok());
        let (members, keys): (Vec<_>, Vec<_>) = readers.map(reader).collect::<Option<_>>()?;
        // Only what is sorted and whole is written the same again.
        Some(Readers { audience: Audience::try_from(members).ok()?.with_exercise(exercise), keys })
            .filter(|readers| readers.encode() == bytes)
    }
}
