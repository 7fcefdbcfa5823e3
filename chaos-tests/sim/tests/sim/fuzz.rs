//! Replay of the seeds and regression inputs of the fuzz targets. `make fuzz` searches for new inputs.

use std::fs;
use std::path::Path;

use vatra_sim::fuzz::Target;

#[test]
fn fuzz_targets_accept_their_seeds() {
    for target in Target::ALL {
        let seeds = target.seeds();
        assert!(!seeds.is_empty(), "{target} has no seeds");

        for (index, seed) in seeds.iter().enumerate() {
            println!("{target}: seed {index}");
            target.run(seed);
        }
    }
}

#[test]
fn fuzz_targets_survive_regression_inputs() -> anyhow::Result<()> {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/regressions");
    for target in Target::ALL {
        let mut replayed = 0;
        for file in fs::read_dir(corpus.join(target.name()))? {
            let path = file?.path();
            println!("{target}: {}", path.display());
            target.run(&fs::read(path)?);
            replayed += 1;
        }
        assert!(replayed > 0, "{target} has no regression inputs");
    }

    Ok(())
}
