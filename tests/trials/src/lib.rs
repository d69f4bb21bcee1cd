//! Benchmarks and fault injection with real processes, on the harness of `quire_tests`.

pub mod accidents;
pub mod bench;
