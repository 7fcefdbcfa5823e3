//! libFuzzer entry point of the `frame` target.

#![no_main]

use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};
use vatra_libfuzzer::{Target, prepare};
use vatra_protocol::pack::Packer;

fuzz_target!(init: prepare(Target::Frame), |bytes: &[u8]| Target::Frame.run(bytes));

// Mutated compressed data rarely decompresses. For three in four inputs, mutate the plain data and compress the result.
fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    let mut packer = Packer::new();
    if !seed.is_multiple_of(4)
        && let Ok(mut plain) = packer.unpack(&data[..size], max_size)
    {
        let plain_size = plain.len();
        plain.resize(max_size, 0);
        let plain_size = fuzzer_mutate(&mut plain, plain_size, max_size);
        let packed = packer.pack(&plain[..plain_size]);
        if packed.len() <= max_size {
            data[..packed.len()].copy_from_slice(&packed);
            return packed.len();
        }
    }
    fuzzer_mutate(data, size, max_size)
});
