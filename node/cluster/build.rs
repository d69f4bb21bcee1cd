//! Build script that sets `cfg(shared_rocksdb)` if `librocksdb-sys` links a shared library. It reads the same
//! variables as that crate.

fn main() {
    let variable = |name: &str| {
        println!("cargo::rerun-if-env-changed={name}");
        std::env::var(name).ok()
    };
    let is_prebuilt = variable("ROCKSDB_LIB_DIR").is_some();
    let is_static = variable("ROCKSDB_STATIC").is_some();
    let is_bundled =
        variable("ROCKSDB_COMPILE").is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));

    println!("cargo::rustc-check-cfg=cfg(shared_rocksdb)");
    if is_prebuilt && !is_static && !is_bundled {
        println!("cargo::rustc-cfg=shared_rocksdb");
    }
}
