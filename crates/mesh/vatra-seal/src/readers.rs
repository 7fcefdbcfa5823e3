//! Reader list of a content key: an audience and the public key for each member's wrap.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use vatra_protocol::charter::{Charter, SealingPublicKey};
use vatra_protocol::exercise::Exercise;
use vatra_protocol::{Audience, MemberCode};

use crate::keys;

/// Size of one reader in a reader list: the member code and the key ID.
pub(crate) const READER_BYTES: usize = 8 + 32;
/// Placeholder key ID for a member without a wrap.
const NO_KEY: [u8; 32] = [0; 32];

/// An audience with its members' sealing keys. A change of any key requires a new content key.
///
/// Reader lists are compared by their members and key IDs.
#[derive(Clone, Debug)]
pub struct Readers {
    audience: Audience,
    /// The ID of each member's key.
    keys: Vec<[u8; 32]>,
    /// The keys themselves, which only an announcement needs. Empty in a content key that was unwrapped or loaded.
    pub(crate) public_keys: BTreeSet<SealingPublicKey>,
}

impl Readers {
    /// Looks up the sealing keys of an audience in the charter.
    ///
    /// A member gets no wrap if it has left, is listed in `withheld`, or has an invalid key.
    #[must_use]
    pub fn from_charter(
        audience: &Audience,
        charter: &Charter,
        withheld: &[MemberCode],
    ) -> Readers {
        let key_of = |member| {
            charter
                .sealing_public_key(member)
                .filter(|_| !withheld.contains(&member))
                .cloned()
        };
        Readers::with_keys(audience, key_of)
    }

    /// Builds the reader list with the keys that `key_of` returns. Members with no valid key get no wrap.
    pub fn with_keys(
        audience: &Audience,
        key_of: impl Fn(MemberCode) -> Option<SealingPublicKey>,
    ) -> Readers {
        let keys = Vec::from_iter(
            audience
                .members()
                .iter()
                .map(|member| key_of(*member).filter(keys::is_valid)),
        );
        Readers {
            audience: audience.clone(),
            keys: keys
                .iter()
                .map(|key| key.as_ref().map_or(NO_KEY, SealingPublicKey::id))
                .collect(),
            public_keys: keys.into_iter().flatten().collect(),
        }
    }

    /// Returns the audience, including members without a wrap.
    #[must_use]
    pub fn audience(&self) -> &Audience {
        &self.audience
    }

    /// Returns the ID of the key that a member's wrap is addressed to, or `None` if it has no wrap.
    #[must_use]
    pub fn key_of(&self, member: MemberCode) -> Option<&[u8; 32]> {
        self.audience
            .members()
            .binary_search(&member)
            .ok()
            .map(|index| &self.keys[index])
            .filter(|key| **key != NO_KEY)
    }

    /// Returns the audience members that cannot obtain the content key, because they have no wrap or its key was never theirs.
    #[must_use]
    pub fn without_key(&self, charter: &Charter) -> Vec<MemberCode> {
        let can_open = |member: MemberCode| {
            self.key_of(member)
                .is_some_and(|key| charter.knows_sealing_key(member, key))
        };
        self.audience
            .members()
            .iter()
            .copied()
            .filter(|member| !can_open(*member))
            .collect()
    }

    /// Returns the IDs of the sealing keys that have a wrap.
    pub fn keys(&self) -> impl Iterator<Item = &[u8; 32]> {
        self.keys.iter().filter(|key| **key != NO_KEY)
    }

    /// Returns the number of wraps in an announcement. It is padded to 4, 8, 16, 32 or 64, so that relays cannot count the
    /// readers.
    pub(crate) fn wrap_count(&self) -> usize {
        self.keys.len().next_power_of_two().max(4)
    }

    /// Returns an upper bound of the size of the announcement of a content key for these readers, in bytes.
    #[must_use]
    pub fn announcement_bytes(&self) -> usize {
        self.wrap_count() * (crate::content::WRAP_BYTES + SealingPublicKey::LEN + READER_BYTES)
            + 128
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.audience
            .members()
            .iter()
            .zip(&self.keys)
            .flat_map(|(member, key)| [&member.padded()[..], key].concat())
            .chain(
                self.audience
                    .exercise()
                    .into_iter()
                    .flat_map(|exercise| exercise.name.bytes()),
            )
            .collect()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Readers> {
        let reader = |bytes: &[u8; READER_BYTES]| {
            let (code, key) = bytes.split_last_chunk::<32>()?;
            Some((
                std::str::from_utf8(code)
                    .ok()?
                    .trim_end_matches('\0')
                    .parse::<MemberCode>()
                    .ok()?,
                *key,
            ))
        };

        // An exercise name follows the readers, and is shorter than one reader record.
        let (readers, name) = bytes.as_chunks();
        let exercise = std::str::from_utf8(name)
            .ok()
            .and_then(|name| Exercise::from_name(name).ok());
        let (members, keys): (Vec<_>, Vec<_>) =
            readers.iter().map(reader).collect::<Option<_>>()?;

        // Accept only the canonical encoding: sorted, with no leftover bytes.
        let audience = Audience::try_from(members).ok()?.with_exercise(exercise);
        Some(Readers {
            audience,
            keys,
            public_keys: BTreeSet::new(),
        })
        .filter(|readers| readers.encode() == bytes)
    }

    /// Encodes the head of an announcement: one slot per wrap for the public keys, the length of the reader list, and
    /// the list. Its size depends only on the number of wraps.
    ///
    /// With the keys, a reader can verify the other readers' wraps without having the charter that the writer had.
    pub(crate) fn encode_head(&self) -> Vec<u8> {
        let wraps = self.wrap_count();
        let list = self.encode();
        let mut head = Vec::from_iter(self.public_keys.iter().flat_map(|key| *key.as_bytes()));
        head.resize(wraps * SealingPublicKey::LEN, 0);
        head.extend(
            u16::try_from(list.len())
                .expect("a reader list is shorter than 3 KiB")
                .to_le_bytes(),
        );

        head.extend(list);
        head.resize(
            wraps * SealingPublicKey::LEN + 2 + (wraps + 1) * READER_BYTES,
            0,
        );
        head
    }

    /// Decodes the head of an announcement with `wraps` wraps. Returns `None` if the key of a reader is missing.
    pub(crate) fn decode_head(head: &[u8], wraps: usize) -> Option<Readers> {
        let (slots, rest) = head.split_at_checked(wraps * SealingPublicKey::LEN)?;
        let (length, rest) = rest.split_first_chunk()?;
        let mut readers = Readers::decode(rest.get(..usize::from(u16::from_le_bytes(*length)))?)?;
        let ids = BTreeSet::from_iter(readers.keys().copied());
        let keys = slots
            .as_chunks()
            .0
            .iter()
            .map(|slot| SealingPublicKey::new(*slot));
        readers.public_keys = keys.filter(|key| ids.contains(&key.id())).collect();
        (readers.public_keys.len() == ids.len()).then_some(readers)
    }
}

impl Ord for Readers {
    fn cmp(&self, other: &Readers) -> Ordering {
        (&self.audience, &self.keys).cmp(&(&other.audience, &other.keys))
    }
}

impl PartialOrd for Readers {
    fn partial_cmp(&self, other: &Readers) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Readers {
    fn eq(&self, other: &Readers) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Readers {}
