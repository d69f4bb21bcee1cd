//! Delta encoding of site reports. Unchanged sections, and the unchanged networks of a long list, take a few bytes.
//!
//! Invariant: [`decode`] returns the site's report byte for byte, or nothing.

use std::io::{self, Read as _, Write as _};

use sha2::{Digest as _, Sha256};

use crate::upstream::ReportDelta;

/// The window holds two reports of the largest size, 2 MiB.
const WINDOW_LOG: u32 = 22;

/// The difference between two encoded reports.
pub fn encode(base: &[u8], report: &[u8]) -> io::Result<ReportDelta> {
    let mut encoder = zstd::Encoder::with_ref_prefix(Vec::new(), zstd::DEFAULT_COMPRESSION_LEVEL, base)?;
    encoder.window_log(WINDOW_LOG)?;
    encoder.long_distance_matching(true)?;
    encoder.set_pledged_src_size(Some(report.len() as u64))?;
    encoder.write_all(report)?;

    Ok(ReportDelta { patch: encoder.finish()?.into(), sha256: Sha256::digest(report).to_vec().into() })
}

/// The encoded report. `None` if the site had another base, or the report is longer than `max_bytes`.
pub fn decode(base: &[u8], delta: &ReportDelta, max_bytes: usize) -> Option<Vec<u8>> {
    let mut decoder = zstd::Decoder::with_ref_prefix(&delta.patch[..], base).ok()?;
    decoder.window_log_max(WINDOW_LOG).ok()?;

    let mut report = Vec::new();
    decoder.take(max_bytes as u64).read_to_end(&mut report).ok()?;
    (Sha256::digest(&report)[..] == delta.sha256).then_some(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(networks: u32, changed: u32) -> Vec<u8> {
        let line = |n| format!("10.{}.{}.0/24, floor {n}, sweeping: {}", n / 256, n % 256, n == changed);
        (0..networks).map(line).collect::<String>().into_bytes()
    }

    #[test]
    fn report_delta_of_two_changed_networks_is_small_among_200_and_20000() {
        for networks in [200, 20_000] {
            let base = report(networks, 7);
            let delta = encode(&base, &report(networks, 99)).unwrap();

            assert!(delta.patch.len() < 500, "{}", delta.patch.len());
            assert_eq!(decode(&base, &delta, usize::MAX), Some(report(networks, 99)));
        }
    }

    #[test]
    fn report_delta_gives_nothing_with_another_base_or_beyond_the_size_limit() {
        let delta = encode(&report(200, 7), &report(200, 8)).unwrap();

        assert_eq!(decode(&report(200, 150), &delta, usize::MAX), None);
        assert_eq!(decode(&[], &delta, usize::MAX), None);
        assert_eq!(decode(&report(200, 7), &delta, 100), None);
    }
}
