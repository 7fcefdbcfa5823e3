//! Seeded pseudo-random number generation, split into independent named streams.

use sha2::{Digest, Sha256};

use crate::scenario::format::quantity::Share;

/// A random number stream: xoshiro256** (Blackman and Vigna), seeded with SHA-256.
#[derive(Clone, Debug)]
pub struct SimRng([u64; 4]);

impl SimRng {
    /// Creates the stream `name` of `seed`. Drawing from one stream does not affect streams with other names.
    #[must_use]
    pub fn new(seed: u64, name: &str) -> SimRng {
        let bytes = derive_bytes(seed, name);
        let word = |index: usize| {
            let part = bytes[8 * index..]
                .first_chunk()
                .expect("a SHA-256 hash has four 64-bit words");
            u64::from_le_bytes(*part)
        };
        SimRng([word(0), word(1), word(2), word(3)])
    }

    /// Returns the next 64 random bits.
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

    /// Returns a random number in `0..bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64().checked_rem(bound).unwrap_or(0)
    }

    /// Returns a random number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Returns `true` with a probability of `probability` in 1,000.
    pub fn permille(&mut self, probability: u32) -> bool {
        // A probability of 0 draws no number, so a disabled fault does not shift the stream.
        probability > 0 && self.below(1000) < u64::from(probability)
    }

    /// Returns `true` with the probability `share`.
    pub fn hits(&mut self, share: Share) -> bool {
        share.0 > 0 && self.below(1_000_000) < share.0
    }

    /// Returns `count` random hexadecimal digits, for use as text that compresses poorly.
    pub fn hex_digits(&mut self, count: usize) -> String {
        let mut text: String = (0..count.div_ceil(16))
            .map(|_| format!("{:016x}", self.next_u64()))
            .collect();
        text.truncate(count);
        text
    }

    /// Returns a random element of `items`, or `None` if the slice is empty.
    pub fn pick<'t, T>(&mut self, items: &'t [T]) -> Option<&'t T> {
        let index = usize::try_from(self.below(items.len() as u64)).ok()?;
        items.get(index)
    }

    /// Shuffles `items` in place (Fisher-Yates).
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for end in (1..items.len()).rev() {
            let other = self.below(end as u64 + 1);
            items.swap(
                end,
                usize::try_from(other).expect("the index is below the slice length"),
            );
        }
    }

    /// Returns 16 random bytes.
    pub fn nonce(&mut self) -> [u8; 16] {
        let mut nonce = [0; 16];
        nonce[..8].copy_from_slice(&self.next_u64().to_le_bytes());
        nonce[8..].copy_from_slice(&self.next_u64().to_le_bytes());
        nonce
    }
}

/// Derives 32 bytes from `seed` and the label `name` with SHA-256.
#[must_use]
pub fn derive_bytes(seed: u64, name: &str) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(seed.to_le_bytes());
    hash.update(name);
    hash.finalize().into()
}
