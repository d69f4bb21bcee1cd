//! The upload of a spreadsheet, for both imports.
//!
//! A preview carries the compressed file in its form, so any server can complete the import, and preview and import
//! parse it with the same reader. A server runs one import at a time, counted from when the request's body has
//! arrived.

use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::multipart::MultipartError;
use axum::extract::{FromRequestParts, Multipart};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use data_encoding::BASE64;
use quire_admin::model::ActionError;
use quire_admin::sheet::{self, MAX_SHEET_BYTES};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::console::error::refusal;

/// Size limit of an import's request. It fits the largest file in base64.
pub(super) const MAX_IMPORT_BYTES: usize = MAX_SHEET_BYTES / 2 * 3;
/// How many rows of each kind the page of an import lists. Its download has all.
pub(super) const LISTED_ROWS: usize = 500;
/// Limits on a form's other fields: two for each heading, and a few more.
const MAX_FIELDS: usize = 2_010;
const MAX_FIELD_BYTES: usize = 1_000;
/// How long an import waits for the one before it. It is then refused.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(20);

const NO_FILE: &str = "choose a CSV or .xlsx file";

static PERMITS: Semaphore = Semaphore::const_new(1);

/// The right to run an import. Extracting it waits until no other import runs.
#[derive(Clone)]
pub(super) struct ImportPermit {
    _permit: Arc<SemaphorePermit<'static>>,
}

impl<S: Sync> FromRequestParts<S> for ImportPermit {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Response> {
        match tokio::time::timeout(PERMIT_TIMEOUT, PERMITS.acquire()).await {
            Ok(Ok(permit)) => Ok(ImportPermit { _permit: Arc::new(permit) }),
            _ => Err(refusal(
                &parts.uri,
                ActionError::conflict("another import is running: try again in a minute"),
            )),
        }
    }
}

impl ImportPermit {
    /// Runs `work` on a thread that may block. The permit is held until the work ends, even if the client has left.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let permit = self.clone();
        let working = tokio::task::spawn_blocking(move || {
            let result = work();
            drop(permit);
            result
        });
        working.await.map_err(|_| "the file is damaged: save it again as .xlsx or CSV".to_owned())?
    }

    /// Reads the `file` of an API request.
    pub(super) async fn read_base64<T: Send + 'static>(
        &self,
        mut encoded: String,
        read: impl FnOnce(&[u8]) -> Result<T, String> + Send + 'static,
    ) -> Result<T, ActionError> {
        let reading = self.run(move || {
            encoded.retain(|c| !c.is_ascii_whitespace());
            let file = BASE64
                .decode(encoded.as_bytes())
                .map_err(|error| format!("`file` is not in base64: {error}"))?;
            drop(encoded);
            read(&file)
        });
        reading.await.map_err(ActionError::invalid)
    }
}

/// The form of an import. It has a new file in `file`, or the file of a preview in `rows`.
#[derive(Default)]
pub(super) struct UploadForm {
    content: Vec<u8>,
    /// `content` came from `rows`, and so is compressed and in base64.
    is_packed: bool,
    fields: Vec<(String, String)>,
}

fn unpack(packed: Vec<u8>) -> Option<Vec<u8>> {
    let compressed = BASE64.decode(&packed).ok()?;
    drop(packed);

    let mut decoder = zstd::Decoder::new(&compressed[..]).ok()?;
    decoder.window_log_max(23).ok()?;
    let mut file = Vec::new();
    decoder.take(MAX_SHEET_BYTES as u64 + 1).read_to_end(&mut file).ok()?;
    Some(file)
}

impl UploadForm {
    pub(super) async fn receive(form: Option<Multipart>) -> Result<Self, String> {
        let unreadable = |error: MultipartError| match error.status() {
            StatusCode::PAYLOAD_TOO_LARGE => sheet::too_large(),
            _ => "the file did not arrive completely: upload it again".to_owned(),
        };

        let mut form = form.ok_or(NO_FILE)?;
        let mut upload = UploadForm::default();
        for _ in 0..MAX_FIELDS {
            let Some(mut field) = form.next_field().await.map_err(unreadable)? else { return Ok(upload) };
            let name = field.name().unwrap_or_default().to_owned();
            let mut content = Vec::new();
            while let Some(chunk) = field.chunk().await.map_err(unreadable)? {
                content.extend_from_slice(&chunk);
            }

            match name.as_str() {
                "file" | "rows" => {
                    upload.content = content;
                    upload.is_packed = name == "rows";
                }
                _ if name.len() + content.len() > MAX_FIELD_BYTES => break,
                _ => upload.fields.push((name, String::from_utf8_lossy(&content).into_owned())),
            }
        }
        Err("the form is too large: choose the file again".to_owned())
    }

    pub(super) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.fields.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn one(&self, name: &'static str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    /// Takes the file out of the form, and parses it with `read`. Also returns the value of `rows` for the next form.
    pub(super) async fn read<T: Send + 'static>(
        &mut self,
        permit: &ImportPermit,
        read: impl FnOnce(&[u8]) -> T + Send + 'static,
    ) -> Result<(T, String), String> {
        let content = std::mem::take(&mut self.content);
        let is_packed = self.is_packed;

        permit
            .run(move || {
                let file = if is_packed { unpack(content).ok_or(NO_FILE)? } else { content };
                if file.len() > MAX_SHEET_BYTES {
                    return Err(sheet::too_large());
                }

                let parsed = read(&file);
                let compressed = zstd::encode_all(&file[..], 1).map_err(|error| error.to_string())?;
                drop(file);
                Ok((parsed, BASE64.encode(&compressed)))
            })
            .await
    }
}
