//! The settings of single sign-on. Only admins of all customers see or change them.

use reqwest::Url;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::ActionError;
use crate::sso::http::discover;
use crate::store::AdminStore;
use crate::store::accounts::AdminRole;
use crate::store::accounts::cipher::AccountCipher;
use crate::store::accounts::identities::end_provider_sessions;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;

const SECRET_CONTEXT: &str = "sso client secret";
const MAX_FIELD_BYTES: usize = 500;
const GOOGLE_ISSUER: &str = "https://accounts.google.com";
const ENTRA_PREFIX: &str = "https://login.microsoftonline.com/";

/// The OpenID provider, and how its claims become roles.
#[serde_with::skip_serializing_none]
#[derive(Clone, Default, Serialize, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct SsoSettings {
    /// The provider's issuer URL
    #[arg(long, value_name = "URL")]
    pub issuer: String,
    /// The Web Admin's client ID at the provider
    #[arg(long, value_name = "ID")]
    pub client_id: String,
    /// Never returned. It may be left out while issuer and client ID stay the same.
    #[arg(
        long,
        value_name = "@FILE",
        help = "A file that holds the client secret, or @- for standard input"
    )]
    pub client_secret: Option<String>,
    /// The claim that decides the role at each login; without it, admins set roles
    #[arg(long, value_name = "NAME")]
    pub role_claim: Option<String>,
    /// The claim's value for admins, if not `admin`
    #[arg(long, value_name = "TEXT")]
    pub admin_value: Option<String>,
    /// The claim's value for operators, if not `operator`
    #[arg(long, value_name = "TEXT")]
    pub operator_value: Option<String>,
    /// The claim's value for viewers, if not `viewer`
    #[arg(long, value_name = "TEXT")]
    pub viewer_value: Option<String>,
    /// Scopes to ask for besides openid, email and profile, separated by spaces [default: groups, for that role claim]
    #[arg(long, value_name = "NAMES")]
    pub scopes: Option<String>,
    /// Audiences that an ID token may name besides the client ID, separated by spaces; not needed if its azp is that ID
    #[arg(long, value_name = "IDS")]
    pub audiences: Option<String>,
    /// Add everybody who has a role at their first login, for all customers
    #[arg(long)]
    #[serde(default)]
    pub add_users: bool,
}

impl std::fmt::Debug for SsoSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SsoSettings").field("issuer", &self.issuer).finish_non_exhaustive()
    }
}

/// Checks a text field, and returns it trimmed. `None` if it is blank.
fn checked_field(field: &str, label: &str, text: Option<&str>) -> Result<Option<String>, ActionError> {
    let text = text.unwrap_or_default().trim();
    if text.len() > MAX_FIELD_BYTES || text.contains(char::is_control) {
        let why = format!("the {label} is one line of at most {MAX_FIELD_BYTES} characters");
        return Err(ActionError::invalid_field(field, why));
    }
    Ok((!text.is_empty()).then(|| text.to_owned()))
}

/// Checks a list whose items are separated by spaces or commas, and returns it with single spaces. `None` if it is empty.
fn checked_list(field: &str, text: Option<&str>) -> Result<Option<String>, ActionError> {
    let text = checked_field(field, &format!("list of {field}"), text)?.unwrap_or_default();
    let items: Vec<&str> = text.split([' ', ',']).filter(|item| !item.is_empty()).collect();
    Ok((!items.is_empty()).then(|| items.join(" ")))
}

impl SsoSettings {
    pub(super) fn is_google(&self) -> bool {
        self.issuer == GOOGLE_ISSUER
    }

    pub(super) fn is_entra(&self) -> bool {
        self.issuer.starts_with(ENTRA_PREFIX)
    }

    /// The role claim's name or path. Keycloak writes a dot within a path segment as `\.`.
    pub(super) fn role_path(&self) -> Option<String> {
        self.role_claim.as_ref().map(|name| name.replace("\\.", "."))
    }

    /// Each role with the claim's value for it, the highest first.
    pub(super) fn role_values(&self) -> [(AdminRole, &str); 3] {
        [
            (AdminRole::Admin, &self.admin_value),
            (AdminRole::Operator, &self.operator_value),
            (AdminRole::Viewer, &self.viewer_value),
        ]
        .map(|(role, value)| (role, value.as_deref().unwrap_or(role.word())))
    }

    /// Validates the settings, and returns a normalised copy.
    fn checked(&self) -> Result<SsoSettings, ActionError> {
        let issuer = checked_field("issuer", "issuer URL", Some(&self.issuer))?.unwrap_or_default();
        let settings = SsoSettings {
            // Providers show the address of the discovery document more often than the issuer.
            issuer: issuer.trim_end_matches("/.well-known/openid-configuration").to_owned(),
            client_id: checked_field("client_id", "client ID", Some(&self.client_id))?
                .ok_or_else(|| ActionError::invalid_field("client_id", "enter the client ID"))?,
            client_secret: checked_field("client_secret", "client secret", self.client_secret.as_deref())?,
            role_claim: checked_field("role_claim", "role claim", self.role_claim.as_deref())?,
            admin_value: checked_field("admin_value", "value for admins", self.admin_value.as_deref())?,
            operator_value: checked_field(
                "operator_value",
                "value for operators",
                self.operator_value.as_deref(),
            )?,
            viewer_value: checked_field("viewer_value", "value for viewers", self.viewer_value.as_deref())?,
            scopes: checked_list("scopes", self.scopes.as_deref())?,
            audiences: checked_list("audiences", self.audiences.as_deref())?,
            add_users: self.add_users,
        };

        // RFC 6749 section 3.3.
        if settings.scopes.as_ref().is_some_and(|scopes| !scopes.is_ascii() || scopes.contains(['"', '\\'])) {
            let why = "a scope is one word of ASCII without quotes or backslashes, such as groups";
            return Err(ActionError::invalid_field("scopes", why));
        }

        if !Url::parse(&issuer).is_ok_and(|url| url.has_host()) || issuer.contains(['@', '?', '#']) {
            let why = format!("the issuer URL is written like {GOOGLE_ISSUER}");
            return Err(ActionError::invalid_field("issuer", why));
        }
        let tenant = issuer.strip_prefix(ENTRA_PREFIX).and_then(|path| path.split('/').next());
        if matches!(tenant, Some("common" | "organizations" | "consumers")) {
            let why = format!("the issuer URL must name your own tenant: {ENTRA_PREFIX}TENANT-ID/v2.0");
            return Err(ActionError::invalid_field("issuer", why));
        }

        if settings.is_google() && settings.role_claim.as_deref().is_some_and(|claim| claim != "hd") {
            let why = "Google sends no roles: leave the role claim empty, and invite the users";
            return Err(ActionError::invalid_field("role_claim", why));
        }
        if settings.add_users && settings.role_claim.is_none() {
            let why = "adding users at their first login needs a role claim: enter one, or invite the users";
            return Err(ActionError::invalid_field("role_claim", why));
        }

        Ok(settings)
    }
}

/// The stored settings.
pub struct SsoProvider {
    /// Without the client secret.
    pub settings: SsoSettings,
    encrypted_secret: Vec<u8>,
}

impl SsoProvider {
    pub async fn load(store: &AdminStore) -> Result<Option<Self>, ActionError> {
        let row = sqlx::query_as::<_, (String, Vec<u8>)>("SELECT settings, client_secret FROM sso_provider");
        let Some((json, encrypted_secret)) = row.fetch_optional(&store.read).await? else { return Ok(None) };
        let settings = serde_json::from_str(&json).map_err(|error| sqlx::Error::Decode(error.into()))?;
        Ok(Some(SsoProvider { settings, encrypted_secret }))
    }

    pub(super) fn client_secret(&self, store: &AdminStore) -> Result<String, ActionError> {
        let secret = AccountCipher::of(store)?.decrypt(SECRET_CONTEXT, &self.encrypted_secret);
        secret.and_then(|secret| String::from_utf8(secret).ok()).ok_or_else(|| {
            ActionError::conflict(
                "the client secret was encrypted with another ca.pem: an admin must enter it again",
            )
        })
    }
}

/// Whether users can log in with a company account.
#[serde_with::skip_serializing_none]
#[derive(Serialize, ToSchema)]
pub struct SsoStatus {
    pub configured: bool,
    /// Only for an admin of all customers.
    pub provider: Option<SsoSettings>,
}

pub async fn sso_status(store: &AdminStore) -> Result<SsoStatus, ActionError> {
    let settings = SsoProvider::load(store).await?.map(|provider| provider.settings);
    let configured = settings.is_some();
    let provider = if store.is_unrestricted() { settings } else { None };
    Ok(SsoStatus { configured, provider })
}

/// Validates and stores the settings. Fails unless discovery at the provider succeeds.
pub async fn set_provider(store: &AdminStore, settings: &SsoSettings) -> Result<(), ActionError> {
    store.require_all_customers("set up single sign-on")?;
    let mut settings = settings.checked()?;
    if !store.has_admin().await? {
        let why =
            "first add an admin of all customers with a password, who can log in when the provider fails";
        return Err(ActionError::conflict(why));
    }

    // The stored secret is never sent to another provider.
    let is_same_provider = |stored: &SsoProvider| {
        stored.settings.issuer == settings.issuer && stored.settings.client_id == settings.client_id
    };
    let same_provider = SsoProvider::load(store).await?.filter(is_same_provider);
    let secret = match (settings.client_secret.take(), &same_provider) {
        (Some(secret), _) => AccountCipher::of(store)?.encrypt(SECRET_CONTEXT, secret.as_bytes())?,
        (None, Some(stored)) => stored.encrypted_secret.clone(),
        (None, None) => return Err(ActionError::invalid_field("client_secret", "enter the client secret")),
    };
    discover(&settings.issuer).await?;

    let json = serde_json::json!(settings).to_string();
    let mut tx = store.begin_account_change().await?;
    let put = sqlx::query(
        "INSERT INTO sso_provider (one, settings, client_secret) VALUES (1, $1, $2)
         ON CONFLICT (one) DO UPDATE SET settings = excluded.settings, client_secret = excluded.client_secret",
    );
    put.bind(&json).bind(secret).execute(&mut *tx).await?;
    if same_provider.is_none() {
        end_provider_sessions(&mut tx).await?;
    }

    let event = AuditEvent {
        action: "sso.set",
        target: &settings.issuer,
        detail: &json,
        concerns: &CustomerScope::All,
    };
    store.audit_in(&mut tx, event).await?;
    Ok(tx.commit().await?)
}

/// Turns single sign-on off. Users stay linked to their identities at the provider, and can log in again once the same
/// provider is set.
pub async fn remove_provider(store: &AdminStore) -> Result<(), ActionError> {
    store.require_all_customers("turn off single sign-on")?;

    let mut tx = store.begin_account_change().await?;
    if sqlx::query("DELETE FROM sso_provider").execute(&mut *tx).await?.rows_affected() > 0 {
        end_provider_sessions(&mut tx).await?;
        let event = AuditEvent {
            action: "sso.remove",
            target: "Web Admin",
            detail: "",
            concerns: &CustomerScope::All,
        };
        store.audit_in(&mut tx, event).await?;
    }
    Ok(tx.commit().await?)
}
