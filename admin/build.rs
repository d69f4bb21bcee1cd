//! Build script that triggers a rebuild when a SQL migration is added, since migrations are embedded at
//! compile time.

fn main() {
    println!("cargo:rerun-if-changed=migrations");
}
