//! Authentication and privacy protocols of SNMPv3's User-based Security Model, with their names in settings
//! and command-line options.

use serde::Serialize;

use crate::reading::words;

words! {
    /// usmHMAC...AuthProtocol.
    AuthProtocol {
        /// HMAC-MD5-96 (RFC 3414 section 6).
        Md5 = "md5",
        /// HMAC-SHA-96 (RFC 3414 section 7).
        Sha1 = "sha",
        /// HMAC-128-SHA-224 (RFC 7860).
        Sha224 = "sha224",
        /// HMAC-192-SHA-256 (RFC 7860).
        Sha256 = "sha256",
        /// HMAC-256-SHA-384 (RFC 7860).
        Sha384 = "sha384",
        /// HMAC-384-SHA-512 (RFC 7860).
        Sha512 = "sha512",
    }
}

words! {
    /// usm...PrivProtocol.
    PrivProtocol {
        /// CBC-DES (RFC 3414 section 8).
        Des = "des",
        /// CFB128-AES-128 (RFC 3826).
        Aes128 = "aes",
        /// CFB128-AES-192 (draft-blumenthal-aes-usm-04).
        Aes192 = "aes192",
        /// CFB128-AES-256 (draft-blumenthal-aes-usm-04).
        Aes256 = "aes256",
    }
}

words! {
    /// How a localized key that is too short for AES-192 or AES-256 is extended. No RFC specifies this, and devices
    /// differ.
    #[derive(Default)]
    KeyExtension {
        /// draft-blumenthal-aes-usm-04 section 3.1.2.1, as net-snmp does.
        #[default]
        Blumenthal = "blumenthal",
        /// draft-reeder-snmpv3-usm-3desede-00 section 2.1, as Cisco and many printers do.
        Reeder = "reeder",
    }
}
