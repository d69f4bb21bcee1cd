//! Build script that lists the built-in profiles, so that a new one is only a file.

use std::path::Path;
use std::{env, fs, io};

/// The folders of the profiles, relative to this crate.
const FOLDERS: [&str; 2] = ["../profiles", "../profiles/pages"];

fn main() -> io::Result<()> {
    let mut list = String::new();
    for folder in FOLDERS {
        println!("cargo:rerun-if-changed={folder}");
        for name in profile_names(folder)? {
            let path = format!("/{folder}/{name}.rhai");
            list.push_str(&format!("include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?})),\n"));
        }
    }

    let out_dir = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&out_dir).join("profiles.rs"), format!("&[\n{list}]\n"))
}

/// The names of a folder's profiles, sorted. Hidden files, such as an editor's locks, are left out.
fn profile_names(folder: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        let file = entry?.file_name().to_string_lossy().into_owned();
        names.extend(file.strip_suffix(".rhai").filter(|name| !name.starts_with('.')).map(str::to_owned));
    }

    names.sort();
    Ok(names)
}
