//! The format of a backup file.
//!
//! ```text
//! "quire-admin backup 1\n"   1 byte: 1 with a passphrase, else 0   16 bytes of salt
//! frames: manifest, rows..., end
//! ```
//!
//! A frame is a 32-bit big-endian length and a protobuf message, compressed with zstd and sealed with ChaCha20-Poly1305. Its
//! nonce is its number, so a changed, missing or moved frame is detected. The key is Argon2id of the passphrase and the salt.
//! Without a passphrase the key is zero, and the seal only detects damage.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use anyhow::{Context as _, anyhow, bail, ensure};
use argon2::{Algorithm, Argon2, Params, Version};
use prost::{Message, Oneof};
use quire_web::input_file::as_caller;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use zeroize::Zeroizing;

use crate::data_dir::DataDiskSpace;

const MAGIC: &[u8] = b"quire-admin backup 1\n";
const SALT_BYTES: usize = 16;
/// Size limit of a frame, compressed or not. It is far above the largest row, which is one message of a site.
const MAX_FRAME_BYTES: usize = 256 << 20;
/// Argon2id's memory cost. Like the number of passes, it is part of the format.
const ARGON2_MEMORY_KIB: u32 = 64 * 1024;
const ARGON2_PASSES: u32 = 3;
/// The prefix of a backup's file name while the file is being written.
pub(super) const PARTIAL_PREFIX: &str = ".partial-backup-";

/// The first frame.
#[derive(Message)]
#[prost(skip_debug)]
pub(super) struct BackupManifest {
    #[prost(uint64, tag = "1")]
    pub(super) at_ms: u64,
    #[prost(string, tag = "2")]
    pub(super) release: String,
    #[prost(int64, tag = "3")]
    pub(super) schema_version: i64,
    /// Text files of the data directory, by name.
    #[prost(btree_map = "string, string", tag = "4")]
    pub(super) files: BTreeMap<String, String>,
    /// The last key that each table generated, so that a restored database does not reuse the key of a deleted row.
    #[prost(btree_map = "string, int64", tag = "5")]
    pub(super) last_keys: BTreeMap<String, i64>,
}

/// Whole rows of one table, in the column order of `schema`. The frame without rows is the end of the file.
#[derive(Message)]
pub(super) struct BackupRows {
    #[prost(string, tag = "1")]
    pub(super) table: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) cells: Vec<BackupCell>,
}

#[derive(Message)]
pub(super) struct BackupCell {
    /// `None` is NULL.
    #[prost(oneof = "BackupValue", tags = "1, 2, 3")]
    pub(super) value: Option<BackupValue>,
}

#[derive(Oneof)]
pub(super) enum BackupValue {
    #[prost(sint64, tag = "1")]
    Integer(i64),
    #[prost(string, tag = "2")]
    Text(String),
    #[prost(bytes = "vec", tag = "3")]
    Blob(Vec<u8>),
}

/// The passphrase of a backup.
#[derive(Clone)]
pub struct BackupPassphrase(Zeroizing<String>);

impl fmt::Debug for BackupPassphrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl BackupPassphrase {
    /// Reads the passphrase from the file that `value` names as `@FILE`. Errors name `option` but never repeat
    /// `value`, which may be the passphrase itself.
    pub fn read(option: &str, value: &str) -> anyhow::Result<Self> {
        let Some(path) = value.strip_prefix('@') else {
            bail!("{option} takes @FILE, or @- for standard input: other users can see a command line");
        };

        let text = quire_web::input_file::read_secret(path.as_ref())
            .with_context(|| format!("read the file of {option}"))?;
        ensure!(!text.is_empty(), "the file of {option} is empty: write the passphrase into it");
        Ok(BackupPassphrase(text))
    }
}

struct FrameCipher {
    key: LessSafeKey,
    frames: u64,
}

impl FrameCipher {
    async fn new(passphrase: Option<BackupPassphrase>, salt: [u8; SALT_BYTES]) -> anyhow::Result<Self> {
        let derive = move || {
            let mut key = Zeroizing::new([0; 32]);
            if let Some(BackupPassphrase(text)) = passphrase {
                let params = Params::new(ARGON2_MEMORY_KIB, ARGON2_PASSES, 1, None).ok()?;
                let argon = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
                argon.hash_password_into(text.as_bytes(), &salt, key.as_mut_slice()).ok()?;
            }
            UnboundKey::new(&CHACHA20_POLY1305, key.as_slice()).ok()
        };

        let key = tokio::task::spawn_blocking(derive).await?.context("derive a key from the passphrase")?;
        Ok(FrameCipher { key: LessSafeKey::new(key), frames: 0 })
    }

    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.frames.to_be_bytes());
        self.frames += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// The temporary path of a backup. Dropping it removes the file, which may need the permissions of the calling user.
struct PartialBackupFile(PathBuf);

impl Drop for PartialBackupFile {
    fn drop(&mut self) {
        // This fails harmlessly if the file has been renamed to its final name.
        drop(as_caller(&self.0, || std::fs::remove_file(&self.0)));
    }
}

/// Writes a backup under a temporary name, readable only by its owner. Dropping it unfinished removes the file.
pub(super) struct BackupFileWriter {
    file: File,
    partial: PartialBackupFile,
    dir: PathBuf,
    cipher: FrameCipher,
}

impl BackupFileWriter {
    /// Creates the temporary file in the directory of `path`, and writes the header.
    pub(super) async fn create_beside(
        path: &Path,
        passphrase: Option<&BackupPassphrase>,
    ) -> anyhow::Result<Self> {
        let dir = std::path::absolute(path)?.parent().context("the path has no file name")?.to_owned();
        let created = as_caller(&dir, || tempfile::Builder::new().prefix(PARTIAL_PREFIX).tempfile_in(&dir))?;
        let (file, partial) = created.keep().map_err(|failed| failed.error)?;
        let partial = PartialBackupFile(partial);
        let mut file = File::from_std(file);

        let mut salt = [0; SALT_BYTES];
        getrandom::fill(&mut salt)
            .map_err(|error| anyhow!("the system's random generator failed: {error}"))?;
        file.write_all(&[MAGIC, &[u8::from(passphrase.is_some())], &salt].concat()).await?;

        let cipher = FrameCipher::new(passphrase.cloned(), salt).await?;
        Ok(BackupFileWriter { file, partial, dir, cipher })
    }

    pub(super) async fn write(&mut self, message: &impl Message) -> anyhow::Result<()> {
        // The database may be on the same disk.
        let space = as_caller(&self.dir, || DataDiskSpace::of(&self.dir));
        ensure!(
            !space.is_some_and(DataDiskSpace::is_exhausted),
            "its disk is nearly full: free some space, or use another disk"
        );

        let plain = message.encode_to_vec();
        ensure!(
            plain.len() <= MAX_FRAME_BYTES / 2,
            "a database row is too large for a backup: report this as a bug in Quire"
        );
        let mut frame = zstd::bulk::compress(&plain, zstd::DEFAULT_COMPRESSION_LEVEL)?;
        let nonce = self.cipher.next_nonce();
        self.cipher
            .key
            .seal_in_place_append_tag(nonce, Aad::from(MAGIC), &mut frame)
            .ok()
            .context("encrypt")?;

        self.file.write_u32(u32::try_from(frame.len())?).await?;
        Ok(self.file.write_all(&frame).await?)
    }

    /// Writes the end frame, renames the file to `path`, and returns its size.
    pub(super) async fn finish(mut self, path: &Path) -> anyhow::Result<u64> {
        self.write(&BackupRows::default()).await?;
        self.file.flush().await?;
        self.file.sync_all().await?;

        as_caller(&self.dir, || std::fs::rename(&self.partial.0, path))?;
        open_as_caller(&self.dir)?.sync_all().await?;
        Ok(self.file.metadata().await?.len())
    }
}

pub(super) struct BackupFileReader {
    file: File,
    cipher: FrameCipher,
    is_encrypted: bool,
}

fn open_as_caller(path: &Path) -> io::Result<File> {
    as_caller(path, || std::fs::File::open(path)).map(File::from_std)
}

fn read_error(error: io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => anyhow!("it is cut off: copy it again, or use another backup"),
        _ => error.into(),
    }
}

impl BackupFileReader {
    pub(super) async fn open(
        path: &Path,
        passphrase: Option<&BackupPassphrase>,
    ) -> anyhow::Result<(Self, BackupManifest)> {
        let mut file = open_as_caller(path)?;
        let mut magic = Vec::new();
        (&mut file).take(MAGIC.len() as u64).read_to_end(&mut magic).await?;
        ensure!(!magic.starts_with(b"quire backup"), "it is the backup of a site: use `quire restore`");
        ensure!(magic == MAGIC, "it is not a file of `quire-admin backup`, or a newer release wrote it");

        let is_encrypted = file.read_u8().await.map_err(read_error)? != 0;
        let mut salt = [0; SALT_BYTES];
        file.read_exact(&mut salt).await.map_err(read_error)?;
        match (is_encrypted, passphrase) {
            (true, None) => bail!("it is encrypted: give --passphrase @FILE"),
            // The passphrase also proves who wrote the file.
            (false, Some(_)) => bail!("it is not encrypted: if you expect that, leave out --passphrase"),
            _ => {}
        }

        let cipher = FrameCipher::new(passphrase.cloned(), salt).await?;
        let mut reader = BackupFileReader { file, cipher, is_encrypted };
        let manifest = reader.read().await?;
        Ok((reader, manifest))
    }

    /// `None` at the end of a complete file.
    pub(super) async fn next_rows(&mut self) -> anyhow::Result<Option<BackupRows>> {
        let rows: BackupRows = self.read().await?;
        Ok(if rows.cells.is_empty() { None } else { Some(rows) })
    }

    async fn read<M: Message + Default>(&mut self) -> anyhow::Result<M> {
        const DAMAGED: &str = "it is damaged: copy it again, or use another backup";

        let length = self.file.read_u32().await.map_err(read_error)? as usize;
        ensure!(length <= MAX_FRAME_BYTES, DAMAGED);
        let mut frame = vec![0; length];
        self.file.read_exact(&mut frame).await.map_err(read_error)?;

        let failure_message = if self.is_encrypted && self.cipher.frames == 0 {
            "--passphrase is not the one that it was written with"
        } else {
            DAMAGED
        };
        let nonce = self.cipher.next_nonce();
        let opened = self
            .cipher
            .key
            .open_in_place(nonce, Aad::from(MAGIC), &mut frame)
            .ok()
            .context(failure_message)?;

        let mut plain = Vec::new();
        let mut limited = io::Read::take(zstd::Decoder::with_buffer(&*opened)?, MAX_FRAME_BYTES as u64);
        io::copy(&mut limited, &mut plain).context(DAMAGED)?;
        M::decode(plain.as_slice()).context(DAMAGED)
    }
}

/// Encrypts a backup that has no passphrase, and returns whether it did. Any other file is left unchanged.
pub(super) async fn encrypt_if_plain(path: &Path, passphrase: &BackupPassphrase) -> anyhow::Result<bool> {
    let mut head = Vec::new();
    open_as_caller(path)?.take(MAGIC.len() as u64 + 1).read_to_end(&mut head).await?;
    if !matches!(head.strip_prefix(MAGIC), Some([0])) {
        return Ok(false);
    }

    let (mut reader, manifest) = BackupFileReader::open(path, None).await?;
    let mut writer = BackupFileWriter::create_beside(path, Some(passphrase)).await?;
    writer.write(&manifest).await?;
    while let Some(rows) = reader.next_rows().await? {
        writer.write(&rows).await?;
    }
    writer.finish(path).await?;
    Ok(true)
}
