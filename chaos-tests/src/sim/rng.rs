//! All chance of a world, as streams that do not disturb each other.

use sha2::{Digest, Sha256};

use crate::scenario::format::quantity::Share;

/// One stream of numbers: xoshiro256** (Blackman and Vigna), seeded by SHA-256.
#[derive(Clone, Debug)]
pub struct SimRng([u64; 4]);

impl SimRng {
    /// The stream of a seed with this name; streams of other names do not depend on how much of it is used.
    #[must_use]
    pub fn new(seed: u64, name: &str) -> SimRng {
        let bytes = derive_bytes(seed, name);
        let word = |index: usize| {
            let part = bytes[8 * index..].first_chunk().expect("a SHA-256 hash has four 64-bit words");
            u64::from_le_bytes(*part)
        };
        SimRng([word(0), word(1), word(2), word(3)])
    }

    /// The next number.
    pub fn next_u64(&mut self) -> u64 {
        let state = &mut self.0;
        let result = state[1].wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let shifted = state[1] << 17;
        state[2] ^= state[0];
        state[3] ^= state[1];
        state[1] ^= state[2];
        state[0] ^= state[3];
        state[2] ^= shifted;
        state[3] = state[3].rotate_left(45);
        result
    }

    /// A number below `bound`, or 0 when `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64().checked_rem(bound).unwrap_or(0)
    }

    /// A number from `low` to `high`, both included.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Whether something happens that happens so often in a thousand times.
    pub fn permille(&mut self, probability: u32) -> bool {
        probability > 0 && self.below(1000) < u64::from(probability)
    }

    /// Whether something happens that happens in this share of all cases.
    pub fn hits(&mut self, share: Share) -> bool {
        share.0 > 0 && self.below(1_000_000) < share.0
    }

    /// So many hexadecimal digits: a text that does not compress to nothing.
    pub fn hex_digits(&mut self, count: usize) -> String {
        let mut text: String = (0..count.div_ceil(16)).map(|_| format!("{:016x}", self.next_u64())).collect();
        text.truncate(count);
        text
    }

    /// One of several.
    pub fn pick<'t, T>(&mut self, items: &'t [T]) -> Option<&'t T> {
        let index = usize::try_from(self.below(items.len() as u64)).ok()?;
        items.get(index)
    }

    /// Puts items into another order.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for end in (1..items.len()).rev() {
            let other = self.below(end as u64 + 1);
            items.swap(end, usize::try_from(other).expect("the index is below the slice length"));
        }
    }

    /// Sixteen bytes.
    pub fn nonce(&mut self) -> [u8; 16] {
        let mut nonce = [0; 16];
        nonce[..8].copy_from_slice(&self.next_u64().to_le_bytes());
        nonce[8..].copy_from_slice(&self.next_u64().to_le_bytes());
        nonce
    }
}

/// Thirty-two bytes that belong to a seed and a name.
#[must_use]
pub fn derive_bytes(seed: u64, name: &str) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(seed.to_le_bytes());
    hash.update(name);
    hash.finalize().into()
}
