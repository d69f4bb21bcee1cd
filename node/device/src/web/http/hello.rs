//! Probing of a port's TLS support with bare ClientHello messages (RFC 5246 section 7.4.1.2, RFC 8446 section 4.1.2).
//!
//! rustls supports neither old versions and cipher suites nor every kind of key, so a failed handshake proves nothing.
//! The server's choice among these offers does. No handshake is completed, and no data is sent.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::client::{CONNECT_TIMEOUT, RESPONSE_TIMEOUT};
use crate::web::{RequestPacer, connections};

const TLS_1_0: u16 = 0x0301;
const TLS_1_2: u16 = 0x0303;

const ALERT_RECORD: u8 = 21;
const HANDSHAKE_RECORD: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const SERVER_HELLO: u8 = 2;
const CERTIFICATE: u8 = 11;

// Extension types.
const SUPPORTED_GROUPS: u16 = 10;
const EC_POINT_FORMATS: u16 = 11;
const SIGNATURE_ALGORITHMS: u16 = 13;
const SUPPORTED_VERSIONS: u16 = 43;
const KEY_SHARE: u16 = 51;

const TLS_1_3_SUITES: &[u16] = &[0x1301, 0x1302, 0x1303, 0x1304];
/// ECDHE or DHE, with AES-GCM, ChaCha20 or AES-CCM.
const CURRENT_SUITES: &[u16] =
    &[0xc02b, 0xc02c, 0xc02f, 0xc030, 0xcca8, 0xcca9, 0xc0ac, 0xc0ad, 0x009e, 0x009f, 0xccaa];
/// RSA key exchange, CBC, 3DES, RC4 and DES.
const OLD_SUITES: &[u16] = &[
    0xc023, 0xc024, 0xc027, 0xc028, 0xc009, 0xc00a, 0xc013, 0xc014, 0x0067, 0x006b, 0x0033, 0x0039, 0x009c,
    0x009d, 0x003c, 0x003d, 0x002f, 0x0035, 0x0041, 0x0084, 0xc008, 0xc012, 0x0016, 0x000a, 0xc007, 0xc011,
    0x0005, 0x0004, 0x0009,
];
/// Says that the client does not renegotiate insecurely (RFC 5746), which some servers require.
const RENEGOTIATION_SIGNAL: u16 = 0x00ff;

/// X25519, P-256, P-384, P-521, X448, the Brainpool curves and two finite fields.
const GROUPS: &[u16] = &[29, 23, 24, 25, 30, 26, 27, 28, 256, 257];
/// ECDSA, EdDSA, RSA-PSS and PKCS #1, down to SHA-1.
const SIGNATURES: &[u16] = &[
    0x0403, 0x0503, 0x0603, 0x0807, 0x0808, 0x0804, 0x0805, 0x0806, 0x0809, 0x080a, 0x080b, 0x0401, 0x0501,
    0x0601, 0x0203, 0x0201,
];

/// The offers, in the order in which they are made. TLS 1.2 comes before 1.3, which encrypts the certificate. Some old
/// servers refuse a hello of a later version than their own.
const OFFERS: [(u16, &[u16]); 4] =
    [(TLS_1_2, CURRENT_SUITES), (TLS_1_2, TLS_1_3_SUITES), (TLS_1_2, OLD_SUITES), (TLS_1_0, OLD_SUITES)];

/// Time limit of one offer.
const OFFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit on the handshake messages that are read. A chain of certificates has a few kilobytes.
const MAX_ANSWER_BYTES: usize = 64 << 10;

/// The best TLS that a server supports.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ServerTls {
    /// Why it is too old, if it is. The text continues a sentence about the port.
    pub(super) old: Option<&'static str>,
    /// DER-encoded. `None` with TLS 1.3.
    pub(super) certificate: Option<Vec<u8>>,
}

/// Makes each offer on a connection of its own until the server accepts one. `None` if it accepts none, or if an offer
/// times out: the server might have accepted that one.
pub(super) async fn probe(peer: SocketAddr, pacer: Option<&dyn RequestPacer>) -> Option<ServerTls> {
    for (version, suites) in OFFERS {
        if let Some(pacer) = pacer {
            pacer.wait().await;
        }

        let answer =
            tokio::time::timeout(OFFER_TIMEOUT, exchange(peer, &client_hello(version, suites))).await;
        if let Some(accepted) = accepted_tls(&answer.ok()??) {
            return Some(accepted);
        }
    }
    None
}

/// Whether a server answers a hello with any TLS record. The offers go on only while it hangs up without a word, as an
/// old server does, and one that is waking.
pub(super) async fn speaks_tls(peer: SocketAddr, pacer: Option<&dyn RequestPacer>) -> bool {
    for (version, suites) in OFFERS {
        if let Some(pacer) = pacer {
            pacer.wait().await;
        }

        connections::count_attempt();
        let Ok(Ok(mut stream)) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(peer)).await else {
            return false;
        };

        let first_bytes = async {
            stream.write_all(&client_hello(version, suites)).await?;
            stream.read_u16().await.map(u16::to_be_bytes)
        };
        match tokio::time::timeout(RESPONSE_TIMEOUT, first_bytes).await {
            Ok(Ok(bytes)) => return matches!(bytes, [ALERT_RECORD | HANDSHAKE_RECORD, 3]),
            Ok(Err(_)) => {}
            Err(_) => return false,
        }
    }
    false
}

/// Prefixes `body` with its length, which takes `width` bytes.
fn with_length(width: usize, body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_be_bytes()[4 - width..], body].concat()
}

fn number_list(numbers: &[u16]) -> Vec<u8> {
    with_length(2, &numbers.iter().flat_map(|number| number.to_be_bytes()).collect::<Vec<u8>>())
}

fn client_hello(version: u16, suites: &[u16]) -> Vec<u8> {
    let extension = |kind: u16, body: &[u8]| [&kind.to_be_bytes()[..], &with_length(2, body)].concat();
    let mut extensions =
        [extension(SUPPORTED_GROUPS, &number_list(GROUPS)), extension(EC_POINT_FORMATS, &[1, 0])].concat();
    if version == TLS_1_2 {
        extensions.extend(extension(SIGNATURE_ALGORITHMS, &number_list(SIGNATURES)));
    }
    if suites == TLS_1_3_SUITES {
        // Without a key share, the server answers with a HelloRetryRequest, which has the form of a ServerHello.
        extensions
            .extend([extension(SUPPORTED_VERSIONS, &[2, 3, 4]), extension(KEY_SHARE, &[0, 0])].concat());
    }

    // The random bytes can be constant, because no key is derived. The session id is empty, and there is no
    // compression.
    let suites = number_list(&[suites, &[RENEGOTIATION_SIGNAL]].concat());
    let body =
        [&version.to_be_bytes()[..], &[0x51; 32], &[0], &suites, &[1, 0], &with_length(2, &extensions)]
            .concat();

    let message = [&[CLIENT_HELLO][..], &with_length(3, &body)].concat();
    [&[HANDSHAKE_RECORD][..], &TLS_1_0.to_be_bytes(), &with_length(2, &message)].concat()
}

/// Sends a hello, and returns the server's first handshake messages. `None` if there is no connection.
async fn exchange(peer: SocketAddr, hello: &[u8]) -> Option<Vec<u8>> {
    connections::count_attempt();
    let mut stream = TcpStream::connect(peer).await.ok()?;
    let mut messages = Vec::new();
    if stream.write_all(hello).await.is_err() {
        return Some(messages);
    }

    while messages.len() < MAX_ANSWER_BYTES && !has_enough_messages(&messages) {
        let Some(record) = read_handshake_record(&mut stream).await else { break };
        messages.extend(record);
    }
    Some(messages)
}

/// Returns `None` for an alert, the end of the connection, and anything that is not TLS.
async fn read_handshake_record(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut header = [0; 5];
    stream.read_exact(&mut header).await.ok()?;
    let [HANDSHAKE_RECORD, 3, _, high, low] = header else { return None };

    let mut record = vec![0; u16::from_be_bytes([high, low]).into()];
    stream.read_exact(&mut record).await.ok()?;
    Some(record).filter(|record| !record.is_empty())
}

/// Splits off a part that begins with its length in three bytes.
fn split_part(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&[high, middle, low], rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes([0, high, middle, low]) as usize)
}

struct ServerHello<'a> {
    version: u16,
    suite: u16,
    /// The handshake messages that follow it.
    rest: &'a [u8],
}

fn parse_server_hello(messages: &[u8]) -> Option<ServerHello<'_>> {
    let (body, rest) = split_part(messages.strip_prefix(&[SERVER_HELLO])?)?;
    let number_at = |at: usize| Some(u16::from_be_bytes(*body.get(at..)?.first_chunk()?));

    let session_id_bytes = usize::from(*body.get(34)?);
    Some(ServerHello { version: number_at(0)?, suite: number_at(35 + session_id_bytes)?, rest })
}

/// Whether the ServerHello and, before TLS 1.3, the message after it are complete.
fn has_enough_messages(messages: &[u8]) -> bool {
    parse_server_hello(messages).is_some_and(|hello| {
        TLS_1_3_SUITES.contains(&hello.suite) || hello.rest.get(1..).and_then(split_part).is_some()
    })
}

/// The TLS that the server chose, or `None` if it did not accept the offer.
fn accepted_tls(messages: &[u8]) -> Option<ServerTls> {
    let ServerHello { version, suite, rest } = parse_server_hello(messages)?;
    let old = match version {
        ..TLS_1_2 => Some("offers only TLS 1.1 or older"),
        _ if OLD_SUITES.contains(&suite) => Some("offers only old cipher suites (RSA key exchange or CBC)"),
        _ => None,
    };

    let first_certificate = || {
        let (body, _) = split_part(rest.strip_prefix(&[CERTIFICATE])?)?;
        let (chain, _) = split_part(body)?;
        Some(split_part(chain)?.0.to_vec())
    };
    Some(ServerTls { old, certificate: first_certificate() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn truncated_tls_server_hello_does_not_count_as_an_accepted_handshake(body in prop::collection::vec(any::<u8>(), 0..37), rest: Vec<u8>) {
            let messages = [&[SERVER_HELLO][..], &with_length(3, &body), &rest].concat();
            prop_assert_eq!(accepted_tls(&messages), None);
        }
    }
}
