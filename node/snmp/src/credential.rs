//! SNMP credentials: communities and USM users.
//!
//! Secrets are held here and zeroized on drop. Neither `Debug` nor an error message prints one.

use std::fmt;
use std::sync::{Arc, OnceLock};

pub use quire_proto::usm::{AuthProtocol, KeyExtension, PrivProtocol};
use zeroize::Zeroizing;

use crate::SnmpAnswer;
use crate::codec::usm::{self, MasterKey};

/// The credential that authorises a request. Create one per configured entry and share it in an `Arc`: the slow half
/// of the key derivation (RFC 3414 section 2.6) runs at creation, and the engine caches localized keys per set of
/// master keys, so only credentials that were created together share them.
#[derive(Debug)]
pub enum Credential {
    /// SNMPv1 with a community.
    V1(Community),
    /// SNMPv2c with a community.
    V2c(Community),
    /// SNMPv3 with a user of the user-based security model.
    V3(Box<UsmUser>),
}

/// A community name, which is in effect a password.
pub struct Community(Zeroizing<Vec<u8>>);

/// A USM user (RFC 3414), its passwords already hashed to master keys.
pub struct UsmUser {
    name: Box<str>,
    context: Box<str>,
    master_keys: Arc<MasterKeys>,
    /// The same user in context [`JETDIRECT`], created on first use.
    jetdirect: OnceLock<Arc<Credential>>,
}

/// A user's master keys. All contexts of the user share them, and so share the localized keys at an engine.
pub(crate) struct MasterKeys {
    auth: Option<(AuthProtocol, MasterKey)>,
    privacy: Option<(PrivProtocol, KeyExtension, MasterKey)>,
}

/// The contextName under which some HP JetDirect cards expose the printer; the default context describes the card
/// itself.
pub const JETDIRECT: &str = "Jetdirect";

/// A USM user as configured.
#[derive(Clone, Copy, Default)]
pub struct UsmConfig<'a> {
    /// msgUserName, 1 to 32 octets.
    pub user: &'a str,
    /// Authentication protocol and password; `None` is noAuthNoPriv.
    pub auth: Option<(AuthProtocol, &'a str)>,
    /// Privacy protocol and password; needs `auth`.
    pub privacy: Option<(PrivProtocol, &'a str)>,
    /// How a key too short for AES-192 or AES-256 is lengthened.
    pub extension: KeyExtension,
    /// contextName. If it is empty, the engine finds the context in which a device answers.
    pub context: &'a str,
}

/// Why a credential cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadCredential {
    /// The community is empty or longer than 255 octets.
    #[error("an SNMP community needs 1 to 255 bytes")]
    Community,
    /// The user name is empty or longer than 32 octets (RFC 3414 section 2.4).
    #[error("an SNMPv3 user name needs 1 to 32 bytes")]
    UserName,
    /// RFC 3414 section 11.2.
    #[error("an authentication password needs at least 8 bytes")]
    AuthPassword,
    /// RFC 3414 section 11.2.
    #[error("a privacy password needs at least 8 bytes")]
    PrivPassword,
    /// There is no noAuthPriv (RFC 3411 section 3.4.3).
    #[error(
        "privacy needs authentication: give this SNMPv3 user an authentication protocol and password too"
    )]
    PrivWithoutAuth,
    /// contextName is at most 255 octets here.
    #[error("an SNMPv3 context name has at most 255 bytes")]
    Context,
}

/// The error-status of a request that access control denies (RFC 3416 section 3).
pub(crate) const AUTHORIZATION_ERROR: u32 = 16;

/// The shortest password (RFC 3414 section 11.2).
const MIN_PASSWORD_BYTES: usize = 8;

impl Credential {
    pub fn v1(community: impl AsRef<[u8]>) -> Result<Credential, BadCredential> {
        Community::new(community.as_ref()).map(Credential::V1)
    }

    pub fn v2c(community: impl AsRef<[u8]>) -> Result<Credential, BadCredential> {
        Community::new(community.as_ref()).map(Credential::V2c)
    }

    /// Whether both are the same community in the same version.
    pub fn is_same_community(&self, other: &Credential) -> bool {
        match (self, other) {
            (Credential::V1(own), Credential::V1(other)) | (Credential::V2c(own), Credential::V2c(other)) => {
                own.as_bytes() == other.as_bytes()
            }
            _ => false,
        }
    }

    /// Whether it is the community `public`, which is no secret.
    pub fn is_public(&self) -> bool {
        matches!(self, Credential::V1(community) | Credential::V2c(community) if community.as_bytes() == b"public")
    }

    /// Whether these have a community, and beside it another one or a user.
    pub fn are_several(credentials: &[Arc<Credential>]) -> bool {
        let community = credentials.iter().find(|credential| credential.user().is_none());
        community.is_some_and(|community| credentials.iter().any(|other| !other.shares_community(community)))
    }

    /// Whether both are the same community, in any versions.
    pub fn shares_community(&self, other: &Credential) -> bool {
        match (self, other) {
            (Credential::V1(own) | Credential::V2c(own), Credential::V1(other) | Credential::V2c(other)) => {
                own.as_bytes() == other.as_bytes()
            }
            _ => false,
        }
    }

    /// An SNMPv3 credential. Hashes a megabyte per password: 2 to 30 milliseconds, so not on a hot path.
    pub fn v3(config: UsmConfig<'_>) -> Result<Credential, BadCredential> {
        if config.user.is_empty() || config.user.len() > 32 {
            return Err(BadCredential::UserName);
        }
        if config.context.len() > 255 {
            return Err(BadCredential::Context);
        }

        let auth = match config.auth {
            None if config.privacy.is_some() => return Err(BadCredential::PrivWithoutAuth),
            None => None,
            Some((_, password)) if password.len() < MIN_PASSWORD_BYTES => {
                return Err(BadCredential::AuthPassword);
            }
            Some((protocol, password)) => Some((protocol, usm::master_key(protocol, password.as_bytes()))),
        };

        let privacy = match (config.privacy, &auth) {
            (Some((_, password)), _) if password.len() < MIN_PASSWORD_BYTES => {
                return Err(BadCredential::PrivPassword);
            }
            (Some((cipher, password)), Some((protocol, _))) => {
                Some((cipher, config.extension, usm::master_key(*protocol, password.as_bytes())))
            }
            _ => None,
        };

        Ok(Credential::V3(Box::new(UsmUser {
            name: config.user.into(),
            context: config.context.into(),
            master_keys: Arc::new(MasterKeys { auth, privacy }),
            jetdirect: OnceLock::new(),
        })))
    }

    /// The same user in context [`JETDIRECT`]; `None` for communities and for users with a context of their own.
    pub fn with_jetdirect_context(&self) -> Option<Arc<Credential>> {
        let Credential::V3(user) = self else { return None };
        if !user.context.is_empty() {
            return None;
        }

        let create = || {
            Arc::new(Credential::V3(Box::new(UsmUser {
                name: user.name.clone(),
                context: JETDIRECT.into(),
                master_keys: user.master_keys.clone(),
                jetdirect: OnceLock::new(),
            })))
        };
        Some(user.jetdirect.get_or_init(create).clone())
    }

    /// `1`, `2c` or `3`, as in settings.
    pub fn version(&self) -> &'static str {
        match self {
            Credential::V1(_) => "1",
            Credential::V2c(_) => "2c",
            Credential::V3(_) => "3",
        }
    }

    /// The user's name; `None` for a community, which is secret.
    pub fn user(&self) -> Option<&str> {
        match self {
            Credential::V1(_) | Credential::V2c(_) => None,
            Credential::V3(user) => Some(&user.name),
        }
    }

    /// A hint for the operator if the device authenticated the user but returned authorizationError (RFC 3413
    /// section 3.2 (5)): its access control requires a higher security level, or grants the user nothing.
    pub fn access_denied_hint(&self, answer: &SnmpAnswer) -> Option<&'static str> {
        let Credential::V3(user) = self else { return None };
        let hint = match (user.auth(), user.privacy()) {
            (None, _) => "access denied, ask with authentication",
            (Some(_), None) => "access denied, ask with privacy",
            (Some(_), Some(_)) => "access denied",
        };

        (answer.response.error_status == AUTHORIZATION_ERROR).then_some(hint)
    }
}

impl Community {
    fn new(bytes: &[u8]) -> Result<Community, BadCredential> {
        if bytes.is_empty() || bytes.len() > 255 {
            return Err(BadCredential::Community);
        }
        Ok(Community(Zeroizing::new(bytes.to_vec())))
    }

    /// The community in clear text: never log it.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl UsmUser {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The SNMPv3 context name; empty for the default context.
    pub fn context(&self) -> &str {
        &self.context
    }

    pub(crate) fn master_keys(&self) -> &Arc<MasterKeys> {
        &self.master_keys
    }

    pub(crate) fn auth(&self) -> Option<&(AuthProtocol, MasterKey)> {
        self.master_keys.auth.as_ref()
    }

    /// How the privacy key is extended, for a user with privacy.
    pub fn key_extension(&self) -> Option<KeyExtension> {
        self.privacy().map(|(_, extension, _)| *extension)
    }

    pub(crate) fn privacy(&self) -> Option<&(PrivProtocol, KeyExtension, MasterKey)> {
        self.master_keys.privacy.as_ref()
    }
}

impl fmt::Debug for Community {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Community(secret)")
    }
}

impl fmt::Debug for UsmUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("name", &self.name)
            .field("context", &self.context)
            .field("auth", &self.auth().map(|(protocol, _)| protocol))
            .field("privacy", &self.privacy().map(|(protocol, extension, _)| (protocol, extension)))
            .finish()
    }
}

impl fmt::Debug for UsmConfig<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("V3")
            .field("user", &self.user)
            .field("auth", &self.auth.map(|(protocol, _)| protocol))
            .field("privacy", &self.privacy.map(|(protocol, _)| protocol))
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::SnmpResponse;

    const GOOD: UsmConfig<'static> = UsmConfig {
        user: "meter",
        auth: Some((AuthProtocol::Sha256, "auth-secret")),
        privacy: Some((PrivProtocol::Aes128, "priv-secret")),
        extension: KeyExtension::Blumenthal,
        context: "",
    };

    #[test]
    fn jetdirect_context_credential_keeps_the_snmpv3_user_and_is_created_once() {
        let config =
            UsmConfig { user: "meter", auth: Some((AuthProtocol::Md5, "password")), ..UsmConfig::default() };
        let user = Credential::v3(config).unwrap();
        let jetdirect = user.with_jetdirect_context().unwrap();

        let Credential::V3(jetdirect_user) = &*jetdirect else { unreachable!() };
        assert_eq!((jetdirect_user.name(), jetdirect_user.context()), ("meter", JETDIRECT));
        assert!(Arc::ptr_eq(&jetdirect, &user.with_jetdirect_context().unwrap()));
        assert!(jetdirect.with_jetdirect_context().is_none());
        assert!(Credential::v2c("public").unwrap().with_jetdirect_context().is_none());
    }

    #[test]
    fn snmpv3_passwords_shorter_than_eight_characters_are_refused() {
        let with_passwords = |auth, privacy| {
            Credential::v3(UsmConfig {
                auth: Some((AuthProtocol::Md5, auth)),
                privacy: Some((PrivProtocol::Des, privacy)),
                ..GOOD
            })
        };

        // An empty password panics in snmp2's key derivation (index out of bounds).
        assert_eq!(with_passwords("", "long enough").unwrap_err(), BadCredential::AuthPassword);
        assert_eq!(with_passwords("seven77", "long enough").unwrap_err(), BadCredential::AuthPassword);
        assert_eq!(with_passwords("long enough", "").unwrap_err(), BadCredential::PrivPassword);
        assert!(with_passwords("eight888", "eight888").is_ok());
    }

    #[test]
    fn invalid_snmp_users_and_communities_are_refused() {
        assert_eq!(Credential::v3(UsmConfig { user: "", ..GOOD }).unwrap_err(), BadCredential::UserName);
        assert_eq!(
            Credential::v3(UsmConfig { auth: None, ..GOOD }).unwrap_err(),
            BadCredential::PrivWithoutAuth
        );
        assert_eq!(Credential::v2c("").unwrap_err(), BadCredential::Community);
        assert_eq!(Credential::v1([b'x'; 256]).unwrap_err(), BadCredential::Community);
    }

    #[test]
    fn snmpv3_access_denied_hint_names_the_security_level_to_try() {
        let denied = |config: UsmConfig<'_>, error_status| {
            let response = SnmpResponse { error_status, ..SnmpResponse::default() };
            let rtt = Duration::ZERO;
            let from = ([127, 0, 0, 1], 161).into();
            let answer = SnmpAnswer { response, expected: None, rtt, hops: None, from, engine_id: None };
            Credential::v3(config).unwrap().access_denied_hint(&answer)
        };

        assert_eq!(denied(GOOD, 16), Some("access denied"));
        assert_eq!(denied(UsmConfig { privacy: None, ..GOOD }, 16), Some("access denied, ask with privacy"));
        assert_eq!(
            denied(UsmConfig { user: "u", ..UsmConfig::default() }, 16),
            Some("access denied, ask with authentication")
        );
        assert_eq!(denied(GOOD, 0), None);
        assert_eq!(denied(GOOD, 2), None, "other errors concern the requested OIDs");
    }

    #[test]
    fn snmp_credential_debug_output_shows_no_password_or_community() {
        let shown =
            format!("{:?} {:?}", Credential::v3(GOOD).unwrap(), Credential::v2c("topsecret").unwrap());
        assert!(shown.contains("meter") && shown.contains("Sha256"), "{shown}");
        assert!(
            !shown.contains("secret)secret") && !shown.contains("-secret") && !shown.contains("topsecret"),
            "{shown}"
        );
        assert!(!format!("{GOOD:?}").contains("secret"));
    }
}
