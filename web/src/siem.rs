//! The log target of the lines for a SIEM (docs/siem.md).

/// Values are logged as strings, which both log formats escape, so that a line break in one cannot forge a line.
pub const SIEM_TARGET: &str = "siem";

/// Keeps these lines whatever `RUST_LOG` says, because that is changed to debug other things.
pub fn with_siem_lines(log_directives: &str) -> String {
    format!("{log_directives},{SIEM_TARGET}=info")
}
