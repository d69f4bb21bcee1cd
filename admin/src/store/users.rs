//! API tokens and their roles, which grant access to the console. Only a hash of each token is stored.

use std::fmt;

use clap::ValueEnum;
use quire_proto::id::Millis;
use serde::Serialize;

use crate::console::listing::format_time;
use crate::store::database::strip_nul;
use crate::store::secret;
use crate::store::{AdminStore, AdminStoreError, int};

/// What a token allows. Console and API only read, so every role allows that, and no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AdminTokenRole {
    /// Reads everything that is not secret.
    Viewer,
    /// Reads, as a viewer does: sites are asked by the command line alone.
    Operator,
    /// Reads, as a viewer does.
    Admin,
}

impl AdminTokenRole {
    fn word(self) -> &'static str {
        match self {
            AdminTokenRole::Viewer => "viewer",
            AdminTokenRole::Operator => "operator",
            AdminTokenRole::Admin => "admin",
        }
    }

    fn from_word(word: &str) -> Option<Self> {
        [AdminTokenRole::Viewer, AdminTokenRole::Operator, AdminTokenRole::Admin]
            .into_iter()
            .find(|role| role.word() == word)
    }
}

impl fmt::Display for AdminTokenRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// A token without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TokenLine {
    /// Its second part.
    pub id: String,
    /// What it allows.
    pub role: String,
    /// RFC 3339.
    pub created_at: String,
}

/// Longer than any valid token. Longer input is not looked up.
const MAX_TOKEN_BYTES: usize = 128;

impl AdminStore {
    /// Makes a token: `qa_<id>_<secret>`, of which only a hash stays.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn create_api_token(
        &self,
        role: AdminTokenRole,
        now: Millis,
    ) -> Result<String, AdminStoreError> {
        let random = |length| secret::random_word(length).map_err(AdminStoreError::Random);
        let (id, word) = (random(8)?, random(32)?);
        let token = sqlx::query(
            "INSERT INTO api_tokens (id, secret_sha256, role, created_at_ms) VALUES ($1, $2, $3, $4)",
        )
        .bind(&id)
        .bind(secret::sha256(word.as_bytes()))
        .bind(role.word())
        .bind(int(now.0)?);
        self.execute(token).await?;
        Ok(format!("qa_{id}_{word}"))
    }

    /// The tokens that count, the oldest first.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn api_tokens(&self) -> Result<Vec<TokenLine>, AdminStoreError> {
        let rows: Vec<(String, String, i64)> =
            sqlx::query_as("SELECT id, role, created_at_ms FROM api_tokens ORDER BY created_at_ms, id")
                .fetch_all(&self.read)
                .await?;
        let line = |(id, role, created)| TokenLine { id, role, created_at: format_time(created) };
        Ok(rows.into_iter().map(line).collect())
    }

    /// Takes a token back, and with it every login that was made by it; false when there is none of this id.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn revoke_api_token(&self, id: &str) -> Result<bool, AdminStoreError> {
        let gone = self.execute(sqlx::query("DELETE FROM api_tokens WHERE id = $1").bind(id)).await?;
        Ok(gone.rows_affected() > 0)
    }

    /// The role of a token; `None` if there is no such token.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn token_role(&self, token: &str) -> Result<Option<AdminTokenRole>, AdminStoreError> {
        let parts = token.strip_prefix("qa_").and_then(|rest| rest.split_once('_'));
        let Some((id, word)) = parts.filter(|_| token.len() <= MAX_TOKEN_BYTES) else { return Ok(None) };
        let row: Option<(Vec<u8>, String)> =
            sqlx::query_as("SELECT secret_sha256, role FROM api_tokens WHERE id = $1")
                .bind(strip_nul(id))
                .fetch_optional(&self.read)
                .await?;
        let hash = secret::sha256(word.as_bytes());
        Ok(row
            .filter(|(stored, _)| secret::constant_time_eq(stored, &hash))
            .and_then(|(_, role)| AdminTokenRole::from_word(&role)))
    }
}
