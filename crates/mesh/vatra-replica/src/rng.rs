//! Deterministic pseudo-random numbers, derived from a seed that the driver supplies.

use vatra_protocol::Sha256;

/// A deterministic pseudo-random number generator (SHA-256 in counter mode).
#[derive(Clone, Debug)]
pub struct SeededRng {
    seed: [u8; 32],
    counter: u64,
}

impl SeededRng {
    /// Creates a generator. Equal seeds produce equal sequences.
    #[must_use]
    pub fn new(seed: [u8; 32]) -> SeededRng {
        SeededRng { seed, counter: 0 }
    }

    /// Returns the next pseudo-random number.
    pub fn next_u64(&mut self) -> u64 {
        let mut hash = Sha256::new();
        hash.update(self.seed);
        hash.update(self.counter.to_le_bytes());
        self.counter += 1;
        let bytes = hash.finalize();
        u64::from_le_bytes(*bytes.first_chunk().expect("a SHA-256 hash has 32 bytes"))
    }

    /// Returns a pseudo-random number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64().checked_rem(bound).unwrap_or(0)
    }
}
