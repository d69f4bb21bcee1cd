//! Seed corpus generator for `make fuzz`. `fuzz_seeds DIR` writes one directory of seeds for each fuzz target
//! and prints the targets' names.
#![allow(clippy::print_stdout, clippy::unwrap_used)]

use std::path::PathBuf;

use quire_node::fuzz::TARGETS;

fn main() {
    let corpus = PathBuf::from(std::env::args().nth(1).expect("a directory"));
    let default_devices = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../shared/devices");
    let devices = std::env::var_os("QUIRE_DEVICES").map_or(default_devices, PathBuf::from);
    let devices = devices.is_dir().then_some(devices);

    for target in TARGETS {
        let folder = corpus.join(target.name);
        std::fs::create_dir_all(&folder).unwrap();
        for (n, seed) in (target.seeds)(devices.as_deref()).iter().enumerate() {
            std::fs::write(folder.join(format!("seed-{n:04}")), seed).unwrap();
        }
        println!("{}", target.name);
    }
}
