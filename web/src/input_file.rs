//! Reads the text files that a user passes to either program, with a size limit and the decoding of
//! `quire_proto::input`. Code that opens such a file itself must do so inside [`as_caller`].

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

pub use quire_platform::owner::{as_caller, become_owner};
use quire_proto::input::{decode_secret, decode_text};
use zeroize::Zeroizing;

/// Size limit of a file with one secret.
pub const MAX_SECRET_BYTES: usize = 64 * 1024;

/// How messages name a file; `-` is standard input.
pub fn display_name(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

fn too_large(max_bytes: usize) -> io::Error {
    io::Error::other(format!("it is longer than the limit of {max_bytes} bytes: is it the right file?"))
}

/// The bytes of a file, or of standard input for `-`. The limit allows for text of `max_bytes` in UTF-16.
///
/// # Errors
/// When it cannot be read or is too large. The error does not name the file.
pub fn read_bytes(path: &Path, max_bytes: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    // UTF-16 takes twice the bytes, plus a byte order mark.
    let limit = 2 * max_bytes as u64 + 2;

    let mut bytes = Zeroizing::new(Vec::new());
    if path == Path::new("-") {
        io::stdin().take(limit + 1).read_to_end(&mut bytes)?;
    } else {
        as_caller(path, || File::open(path))?.take(limit + 1).read_to_end(&mut bytes)?;
    }

    if bytes.len() as u64 > limit { Err(too_large(max_bytes)) } else { Ok(bytes) }
}

/// The text of a file, or of standard input for `-`, with LF line ends.
///
/// # Errors
/// When it cannot be read, is not text, or is longer than `max_bytes`. The error names the file.
pub fn read_text(path: &Path, max_bytes: usize) -> io::Result<String> {
    let read = || {
        let bytes = read_bytes(path, max_bytes)?;
        let text = decode_text(&bytes).map_err(io::Error::other)?;
        if text.len() > max_bytes { Err(too_large(max_bytes)) } else { Ok(text) }
    };
    read().map_err(|error| io::Error::new(error.kind(), format!("read {}: {error}", display_name(path))))
}

/// The secret in a file: its one line, without the spaces around it.
///
/// # Errors
/// When it cannot be read or has several lines. The error does not name the file: the name may be a mistyped secret.
pub fn read_secret(path: &Path) -> io::Result<Zeroizing<String>> {
    decode_secret(&read_bytes(path, MAX_SECRET_BYTES)?).map(Zeroizing::new).map_err(io::Error::other)
}
