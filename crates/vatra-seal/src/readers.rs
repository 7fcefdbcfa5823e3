//! Reader list of a content key: an audience and the public key for each member's wrap.

use vatra_model::charter::Charter;
use vatra_model::exercise::Exercise;
use vatra_model::{Audience, MemberCode};

use crate::keys;

/// Size of one reader in the head of an announcement: the member code and the key.
pub(crate) const READER_BYTES: usize = 8 + 32;
/// Placeholder key for a member without a wrap. It has small order, so it cannot be a real key.
const NO_KEY: [u8; 32] = [0; 32];

/// An audience with its members' sealing keys. A change of any key requires a new content key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Readers {
    audience: Audience,
    keys: Vec<[u8; 32]>,
}

impl Readers {
    /// Looks up the sealing keys of an audience in the charter.
    ///
    /// A member gets no wrap if it has left, is listed in `withheld`, or has an invalid key. Takes about 0.1 ms per
    /// member.
    #[must_use]
    pub fn from_charter(audience: &Audience, charter: &Charter, withheld: &[MemberCode]) -> Readers {
        Readers::with_keys(audience, |member| charter.sealing_key(member).filter(|_| !withheld.contains(&member)))
    }

    /// Builds the reader list with the keys that `key_of` returns. Members with no valid key get no wrap.
    pub fn with_keys(audience: &Audience, key_of: impl Fn(MemberCode) -> Option<[u8; 32]>) -> Readers {
        let is_usable = |key: &[u8; 32]| keys::sender(key, &[], &[0; 32]).is_some();
        let keys = audience.members().iter().map(|member| key_of(*member).filter(is_usable).unwrap_or(NO_KEY));
        Readers { audience: audience.clone(), keys: keys.collect() }
    }

    /// Returns the audience, including members without a wrap.
    #[must_use]
    pub fn audience(&self) -> &Audience {
        &self.audience
    }

    /// Returns the key that a member's wrap is addressed to, or `None` if it has no wrap.
    #[must_use]
    pub fn key_of(&self, member: MemberCode) -> Option<&[u8; 32]> {
        self.audience.members().binary_search(&member).ok().map(|index| &self.keys[index]).filter(|key| **key != NO_KEY)
    }

    /// Returns the audience members that cannot obtain the content key, because they have no wrap or its key was never theirs.
    #[must_use]
    pub fn without_key(&self, charter: &Charter) -> Vec<MemberCode> {
        let can_open =
            |member: MemberCode| self.key_of(member).is_some_and(|key| charter.knows_sealing_key(member, key));
        self.audience.members().iter().copied().filter(|member| !can_open(*member)).collect()
    }

    /// Returns the sealing keys that have a wrap.
    pub fn keys(&self) -> impl Iterator<Item = &[u8; 32]> {
        self.keys.iter().filter(|key| **key != NO_KEY)
    }

    /// Returns the number of wraps in an announcement. It is padded to 4, 8, 16, 32 or 64, so that relays cannot count the
    /// readers.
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
        // An exercise name follows the readers, and is shorter than one reader record.
        let readers = bytes.chunks_exact(READER_BYTES);
        let exercise = std::str::from_utf8(readers.remainder()).ok().and_then(|name| Exercise::from_name(name).ok());
        let (members, keys): (Vec<_>, Vec<_>) = readers.map(reader).collect::<Option<_>>()?;
        // Accept only the canonical encoding: sorted, with no leftover bytes.
        Some(Readers { audience: Audience::try_from(members).ok()?.with_exercise(exercise), keys })
            .filter(|readers| readers.encode() == bytes)
    }
}
