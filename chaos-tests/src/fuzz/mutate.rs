//! Byte-level mutation of fuzzer inputs.

use rand::RngExt;
use rand::rngs::StdRng;

/// Maximum size of a mutated input, in bytes.
const INPUT_BYTES_MAX: usize = 96 * 1024;
/// Maximum number of mutations applied to one input.
const STEPS_MAX: u32 = 6;
/// Boundary values that often expose bugs.
const EDGES: &[u64] = &[
    0,
    1,
    127,
    128,
    250,
    251,
    252,
    253,
    255,
    256,
    4095,
    4096,
    65_535,
    65_536,
    1 << 31,
    u64::MAX,
];
/// Initial bytes of CBOR items: large and indefinite lengths, tags and simple values.
const CBOR_HEADS: &[u8] = &[
    0x1b, 0x3b, 0x5b, 0x5f, 0x7b, 0x7f, 0x9b, 0x9f, 0xbb, 0xbf, 0xc0, 0xdb, 0xf6, 0xfb, 0xff,
];
/// Headers of Automerge chunks: a document, a change and a compressed change.
const AUTOMERGE: &[&[u8]] = &[
    &[0x85, 0x6f, 0x4a, 0x83, 0, 0, 0, 0, 0],
    &[0x85, 0x6f, 0x4a, 0x83, 0, 0, 0, 0, 1],
    &[0x85, 0x6f, 0x4a, 0x83, 0, 0, 0, 0, 2],
];

/// Returns a mutation of a random input from `corpus`, possibly spliced with parts of other inputs.
pub(super) fn mutate(rng: &mut StdRng, corpus: &[Vec<u8>]) -> Vec<u8> {
    let pick = |rng: &mut StdRng| {
        corpus
            .get(rng.random_range(0..corpus.len().max(1)))
            .cloned()
    };
    let mut bytes = pick(rng).unwrap_or_default();
    for _ in 0..rng.random_range(1..=STEPS_MAX) {
        let other = pick(rng).unwrap_or_default();
        mutate_once(rng, &mut bytes, &other);
    }
    bytes.truncate(INPUT_BYTES_MAX);
    bytes
}

fn mutate_once(rng: &mut StdRng, bytes: &mut Vec<u8>, other: &[u8]) {
    let at = rng.random_range(0..=bytes.len());
    let span = |rng: &mut StdRng, len: usize| rng.random_range(0..=len.min(64));
    match rng.random_range(0..10_u32) {
        0 => bytes.truncate(at),
        1 => {
            let end = at + span(rng, bytes.len() - at);
            bytes.drain(at..end);
        }
        2 => {
            let end = at + span(rng, bytes.len() - at);
            let repeated = bytes[at..end].repeat(rng.random_range(1..40));
            bytes.splice(at..at, repeated);
        }
        3 => {
            let from = rng.random_range(0..=other.len());
            let fragment = other[from..from + span(rng, other.len() - from)].to_vec();
            bytes.splice(at..at, fragment);
        }
        4 => {
            let edge = EDGES[rng.random_range(0..EDGES.len())].to_le_bytes();
            let width = [1, 2, 4, 8][rng.random_range(0..4)];
            overwrite(bytes, at, &edge[..width]);
        }
        5 => {
            let head = CBOR_HEADS[rng.random_range(0..CBOR_HEADS.len())];
            bytes.splice(at..at, std::iter::repeat_n(head, rng.random_range(1..40)));
        }
        6 => {
            let chunk = AUTOMERGE[rng.random_range(0..AUTOMERGE.len())];
            bytes.splice(at..at, chunk.iter().copied());
        }
        7 => {
            let noise: Vec<u8> = (0..rng.random_range(1..16)).map(|_| rng.random()).collect();
            overwrite(bytes, at, &noise);
        }
        _ => {
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= 1 << rng.random_range(0..8);
            }
        }
    }
}

fn overwrite(bytes: &mut Vec<u8>, at: usize, with: &[u8]) {
    let end = (at + with.len()).min(bytes.len());
    bytes.splice(at..end, with.iter().copied());
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn mutations_are_distinct_bounded_and_deterministic() {
        let corpus = vec![vec![7; 200], b"another input".to_vec()];
        let generate = |seed| {
            let mut rng = StdRng::seed_from_u64(seed);
            (0..2_000)
                .map(|_| mutate(&mut rng, &corpus))
                .collect::<Vec<_>>()
        };
        let first = generate(1);
        assert_eq!(first, generate(1));
        assert_ne!(first, generate(2));
        let distinct: std::collections::BTreeSet<_> = first.iter().collect();
        assert!(
            distinct.len() > 1_500,
            "only {} of 2000 inputs are distinct",
            distinct.len()
        );
        assert!(first.iter().all(|bytes| bytes.len() <= INPUT_BYTES_MAX));
        assert!(
            mutate(&mut StdRng::seed_from_u64(3), &[]).len() <= INPUT_BYTES_MAX,
            "an empty corpus must be accepted"
        );
    }
}
