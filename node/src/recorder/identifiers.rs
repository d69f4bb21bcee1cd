//! Replacement of serial numbers, names and addresses inside octet strings and OID indexes.
//!
//! An identifier has the same pseudonym wherever it occurs, so the recording still shows which objects agree.
//! Pseudonyms are numbered in sequence and reveal nothing about the original. Addresses come from the ranges for
//! documentation (RFC 5737, RFC 3849, RFC 7042).

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use data_encoding::{HEXLOWER_PERMISSIVE, HEXUPPER};

/// A shorter text is not searched for: it would match by chance.
const MIN_SEARCHED_BYTES: usize = 3;
/// A shorter text is replaced only where it is a whole word.
const MIN_SUBSTRING_BYTES: usize = 6;
/// Limit on the addresses whose other spellings are searched for, which bounds the work for each byte. Further
/// addresses are replaced only in their usual spelling.
const MAX_SEARCHED_ADDRESSES: usize = 64;
/// The longest IPv6 address in text, and more than any other address that is matched by its form.
const MAX_ADDRESS_CHARS: usize = 45;
/// The longest mail address (RFC 5321 section 4.5.3.1).
const MAX_MAIL_CHARS: usize = 254;
/// Epson writes this many characters of a serial number in hex, and the rest as they are.
const EPSON_HEX_CHARS: usize = 8;

/// One spelling of an identifier.
struct Replacement {
    from: Vec<u8>,
    to: Vec<u8>,
    /// Text matches case-insensitively, and if it is short, only as a whole word.
    is_text: bool,
}

impl Replacement {
    fn matches(&self, bytes: &[u8], at: usize) -> bool {
        let end = at + self.from.len();
        let Some(found) = bytes.get(at..end) else { return false };
        if !self.is_text {
            return found == self.from;
        }

        let is_word = || starts_word(bytes, at) && !bytes.get(end).is_some_and(u8::is_ascii_alphanumeric);
        found.eq_ignore_ascii_case(&self.from) && (found.len() >= MIN_SUBSTRING_BYTES || is_word())
    }
}

/// An octet string after replacement.
pub(super) struct ScrubbedText {
    pub(super) bytes: Vec<u8>,
    /// The same with a blank in place of each pseudonym, which leaves only the original's bytes.
    pub(super) rest: Vec<u8>,
}

/// The identifiers of one device, with their pseudonyms.
#[derive(Default)]
pub(super) struct Identifiers {
    /// Longest first.
    replacements: Vec<Replacement>,
    serials: u32,
    ipv4: BTreeMap<Ipv4Addr, Ipv4Addr>,
    ipv6: BTreeMap<Ipv6Addr, Ipv6Addr>,
    macs: BTreeMap<[u8; 6], [u8; 6]>,
}

impl Identifiers {
    fn add(&mut self, from: &[u8], to: &[u8], is_text: bool) {
        if from.len() >= MIN_SEARCHED_BYTES && !self.knows(from) {
            let index = self.replacements.partition_point(|other| other.from.len() >= from.len());
            self.replacements.insert(index, Replacement { from: from.to_vec(), to: to.to_vec(), is_text });
        }
    }

    /// Whether these bytes are a spelling of an identifier.
    pub(super) fn knows(&self, bytes: &[u8]) -> bool {
        self.replacements.iter().any(|known| known.from.eq_ignore_ascii_case(bytes))
    }

    /// Adds a text in three spellings: as it is, in hex and in UTF-16.
    pub(super) fn add_text(&mut self, from: &[u8], to: &[u8]) {
        if from.len() < MIN_SEARCHED_BYTES {
            return;
        }

        self.add(from, to, true);
        self.add(HEXUPPER.encode(from).as_bytes(), HEXUPPER.encode(to).as_bytes(), true);
        // Without the zero at one end, this matches both byte orders.
        let utf16 = |text: &[u8]| text.iter().flat_map(|byte| [0, *byte]).skip(1).collect::<Vec<u8>>();
        self.add(&utf16(from), &utf16(to), true);
    }

    /// Adds a serial number. Its pseudonym has the same length, because binary records contain length fields.
    pub(super) fn add_serial(&mut self, serial: &[u8]) {
        if self.knows(serial) {
            return;
        }

        self.serials += 1;
        let prefix = if serial.iter().all(u8::is_ascii_digit) { "9" } else { "SN" };
        let width = serial.len().saturating_sub(prefix.len());
        let pseudonym = format!("{prefix}{:0width$}", self.serials).into_bytes();
        self.add_text(serial, &pseudonym);

        let half_hex = |text: &[u8]| {
            let (head, tail) = text.split_at_checked(EPSON_HEX_CHARS)?;
            Some([HEXUPPER.encode(head).as_bytes(), tail].concat())
        };
        if let Some(from) = half_hex(serial)
            && let Some(to) = half_hex(&pseudonym)
        {
            self.add(&from, &to, true);
        }
    }

    /// Returns the pseudonym of an IPv4 address. Net masks and other addresses that every host has are not replaced.
    pub(super) fn ipv4(&mut self, ip: Ipv4Addr) -> Ipv4Addr {
        let [a, b, c, d] = ip.octets();
        if a == 0 || a >= 224 || ip == Ipv4Addr::LOCALHOST {
            return ip;
        }
        if let Some(known) = self.ipv4.get(&ip) {
            return *known;
        }

        let count = self.ipv4.len();
        let pseudonym = match u8::try_from(count + 1) {
            Ok(host @ ..=254) => Ipv4Addr::new(192, 0, 2, host),
            // The range for benchmarks (RFC 2544) has room for the rest.
            _ => Ipv4Addr::from(0xc612_0000 | u32::from(count as u16)),
        };
        self.ipv4.insert(ip, pseudonym);

        if count < MAX_SEARCHED_ADDRESSES {
            let to = pseudonym.to_string();
            self.add(&ip.octets(), &pseudonym.octets(), false);
            self.add(
                HEXUPPER.encode(&ip.octets()).as_bytes(),
                HEXUPPER.encode(&pseudonym.octets()).as_bytes(),
                true,
            );
            self.add(format!("{a:03}.{b:03}.{c:03}.{d:03}").as_bytes(), to.as_bytes(), true);
            self.add(format!("{a}-{b}-{c}-{d}").as_bytes(), to.as_bytes(), true);
            self.add_text(ip.to_string().as_bytes(), to.as_bytes());
        }
        pseudonym
    }

    /// Returns the pseudonym of an IPv6 address.
    pub(super) fn ipv6(&mut self, ip: Ipv6Addr) -> Ipv6Addr {
        if ip.is_unspecified() || ip.is_loopback() {
            return ip;
        }

        let count = self.ipv6.len();
        let pseudonym =
            *self.ipv6.entry(ip).or_insert(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 1, count as u16));

        if count < MAX_SEARCHED_ADDRESSES {
            self.add(&ip.octets(), &pseudonym.octets(), false);
        }
        pseudonym
    }

    /// Returns the pseudonym of a MAC address.
    pub(super) fn mac(&mut self, mac: [u8; 6]) -> [u8; 6] {
        if mac == [0; 6] || mac == [0xff; 6] {
            return mac;
        }

        let count = self.macs.len();
        let pseudonym = *self.macs.entry(mac).or_insert([0, 0, 0x5e, 0, 0x53, (count + 1) as u8]);

        if count < MAX_SEARCHED_ADDRESSES {
            self.add(&mac, &pseudonym, false);
            // Default host names end in the whole address or in its second half.
            for from in [0, 3] {
                self.add_text(
                    HEXUPPER.encode(&mac[from..]).as_bytes(),
                    HEXUPPER.encode(&pseudonym[from..]).as_bytes(),
                );
            }
            for (group, separator) in [(1, " "), (2, "."), (1, ":"), (1, "-")] {
                let spell = |mac: &[u8; 6]| {
                    mac.chunks(group).map(|part| HEXUPPER.encode(part)).collect::<Vec<_>>().join(separator)
                };
                self.add(spell(&mac).as_bytes(), spell(&pseudonym).as_bytes(), true);
            }
        }
        pseudonym
    }

    /// Replaces the known identifiers in an octet string, and whatever has the form of an address. `version` is the
    /// firmware's version, which may look like an IPv4 address.
    pub(super) fn scrub(&mut self, bytes: &[u8], version: &str) -> ScrubbedText {
        let mut out = ScrubbedText { bytes: Vec::new(), rest: Vec::new() };
        let mut at = 0;
        while let Some(byte) = bytes.get(at) {
            let address = if starts_word(bytes, at) { self.match_address(bytes, at, version) } else { None };
            let known = self.replacements.iter().find(|known| known.matches(bytes, at));
            let known = known.map(|known| (known.from.len(), known.to.clone()));

            match address.into_iter().chain(known).max_by_key(|(length, _)| *length) {
                Some((length, pseudonym)) => {
                    out.bytes.extend(pseudonym);
                    out.rest.push(b' ');
                    at += length;
                }
                None => {
                    out.bytes.push(*byte);
                    out.rest.push(*byte);
                    at += 1;
                }
            }
        }
        out
    }

    /// Returns the length and pseudonym of a mail, MAC or IP address that begins at `at`.
    fn match_address(&mut self, bytes: &[u8], at: usize, version: &str) -> Option<(usize, Vec<u8>)> {
        let take_run = |max_length: usize, is_part: fn(&u8) -> bool| {
            let length = bytes[at..].iter().take(max_length).take_while(|byte| is_part(byte)).count();
            std::str::from_utf8(&bytes[at..at + length]).unwrap_or_default()
        };

        let mail = take_run(MAX_MAIL_CHARS, |byte| byte.is_ascii_alphanumeric() || b"._+-@".contains(byte));
        if let Some((user, host)) = mail.split_once('@')
            && !user.is_empty()
            && host.rsplit_once('.').is_some_and(|(_, end)| end.starts_with(char::is_alphabetic))
        {
            return Some((mail.len(), b"user@example.com".to_vec()));
        }

        let hex = take_run(MAX_ADDRESS_CHARS, |byte| byte.is_ascii_hexdigit() || b":-".contains(byte));
        if let Some((mac, length)) = parse_mac(hex) {
            let pseudonym = self.mac(mac).map(|byte| format!("{byte:02X}")).join(":");
            return Some((length, pseudonym.into_bytes()));
        }

        // IPv6. Text such as `Counter::Fax` is not an address.
        let is_whole = !bytes.get(at + hex.len()).is_some_and(u8::is_ascii_alphanumeric);
        let has_digit = hex.contains(|c: char| c.is_ascii_digit());
        if is_whole
            && has_digit
            && let Ok(ip) = hex.parse::<Ipv6Addr>()
        {
            return Some((hex.len(), self.ipv6(ip).to_string().into_bytes()));
        }

        let dotted =
            take_run(MAX_ADDRESS_CHARS, |byte| byte.is_ascii_digit() || *byte == b'.').trim_end_matches('.');
        let ip = dotted.parse::<Ipv4Addr>().ok()?;
        let continues_number = at > 0 && bytes[at - 1] == b'.';
        if continues_number || version.contains(dotted) {
            return None;
        }
        Some((dotted.len(), self.ipv4(ip).to_string().into_bytes()))
    }

    /// Replaces the identifiers in the index part of an OID, where each arc below 256 stands for one byte.
    pub(super) fn scrub_index(&mut self, index: &[u32]) -> Vec<u32> {
        let mut out = Vec::new();
        for run in index.chunk_by(|one, other| (*one < 256) == (*other < 256)) {
            match run.iter().map(|arc| u8::try_from(*arc)).collect::<Result<Vec<u8>, _>>() {
                Ok(bytes) => out.extend(self.scrub(&bytes, "").bytes.into_iter().map(u32::from)),
                Err(_) => out.extend(run),
            }
        }
        out
    }
}

fn starts_word(bytes: &[u8], at: usize) -> bool {
    at == 0 || !bytes[at - 1].is_ascii_alphanumeric()
}

/// Parses six groups of two hex digits with one kind of separator at the start of a text. Also returns their length.
fn parse_mac(text: &str) -> Option<([u8; 6], usize)> {
    const LENGTH: usize = 17;

    let spelled = text.get(..LENGTH)?;
    let separator = text.chars().nth(2).filter(|c| ":-".contains(*c))?;
    if !spelled.split(separator).all(|group| group.len() == 2) {
        return None;
    }

    let bytes = HEXLOWER_PERMISSIVE.decode(spelled.replace(separator, "").as_bytes()).ok()?;
    Some((bytes.try_into().ok()?, LENGTH))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scrubbed(identifiers: &mut Identifiers, text: &str) -> String {
        String::from_utf8(identifiers.scrub(text.as_bytes(), "V 4.1.2.7").bytes).unwrap()
    }

    #[test]
    fn anonymizer_gives_a_serial_or_mac_the_same_pseudonym_in_every_spelling() {
        let mut identifiers = Identifiers::default();
        identifiers.add_serial(b"X7F4008528");
        identifiers.mac([0x50, 0x57, 0x9c, 0x5c, 0x69, 0x8e]);

        for (text, wanted) in [
            ("SN:x7f4008528;", "SN:SN00000001;"),
            ("58374634303038353238", "534E3030303030303031"),
            ("SN:583746343030383528;", "SN:534E30303030303001;"),
            ("EPSON5C698E BRN50579C5C698E", "EPSON005301 BRN00005E005301"),
            ("50-57-9c-5c-69-8e 5057.9c5c.698e", "00-00-5E-00-53-01 0000.5E00.5301"),
        ] {
            assert_eq!(scrubbed(&mut identifiers, text), wanted);
        }

        let utf16 = |text: &str| text.chars().flat_map(|c| [c, '\0']).collect::<String>();
        assert_eq!(scrubbed(&mut identifiers, &utf16("X7F4008528")), utf16("SN00000001"));
    }

    #[test]
    fn anonymizer_replaces_ip_mac_and_mail_addresses_but_keeps_versions_and_netmasks() {
        let mut identifiers = Identifiers::default();

        for (text, wanted) in [
            ("http://10.9.8.7:631/ipp, 10.9.8.70.", "http://192.0.2.1:631/ipp, 192.0.2.2."),
            ("010.009.008.007", "192.0.2.1"),
            ("[fe80::5257:9cff:fe5c:698e]", "[2001:db8::1:0]"),
            ("MAC 3c:2a:f4:10:d2:78", "MAC 00:00:5E:00:53:01"),
            ("ask j.doe@acme.example", "ask user@example.com"),
        ] {
            assert_eq!(scrubbed(&mut identifiers, text), wanted);
        }

        for kept in
            ["255.255.255.0", "Version 4.1.2.7", "V1.00.01.64", "1.3.6.1.4.1.11", "Counter::Fax", "12:30:15"]
        {
            assert_eq!(scrubbed(&mut identifiers, kept), kept);
        }

        assert_eq!(identifiers.scrub_index(&[1000, 4, 10, 9, 8, 7, 1]), [1000, 4, 192, 0, 2, 1, 1]);
    }
}
