//! Coverage-guided fuzzing with libFuzzer. Run it with `make fuzz`; see `docs/internals/testing.md`.
//!
//! The targets and their seeds are the source files of `vatra-sim`. They are included by path, because a dependency
//! on that crate would compile and instrument the whole simulator.

#[path = "../../sim/src/fuzz/seeds.rs"]
mod seeds;
#[path = "../../sim/src/fuzz/targets.rs"]
mod targets;

use std::path::Path;
use std::{fs, panic};

pub use targets::Target;

/// Copies the seeds and regression inputs of `target` to its working corpus, which libFuzzer reads afterwards.
///
/// Also removes libFuzzer's panic hook, which aborts even on a panic that the code under test catches by design. A
/// panic that escapes the target still aborts.
pub fn prepare(target: Target) {
    drop(panic::take_hook());

    let manifest_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    let corpus = manifest_dir.join("corpus").join(target.name());
    fs::create_dir_all(&corpus).expect("the corpus directory is writable");
    for (index, seed) in target.seeds().iter().enumerate() {
        fs::write(corpus.join(format!("seed-{index}")), seed)
            .expect("the corpus directory is writable");
    }

    let regressions = manifest_dir
        .join("regressions")
        .join(target.name());
    for file in fs::read_dir(regressions).into_iter().flatten() {
        let file = file.expect("the directory entry is readable");
        fs::copy(file.path(), corpus.join(file.file_name()))
            .expect("the corpus directory is writable");
    }
}
