//! Parser for page counts.

/// Parses a count as people write it: `48210`, `48 210`, `48,210`, `48.210` or `48'210`.
pub fn parse_count(text: &str) -> Result<u64, String> {
    let groups: Vec<&str> = text.trim().split(|c: char| c.is_whitespace() || ",.'’".contains(c)).collect();
    let is_digits = |group: &&str| !group.is_empty() && group.bytes().all(|byte| byte.is_ascii_digit());
    let is_grouped =
        groups.len() == 1 || (groups[0].len() <= 3 && groups[1..].iter().all(|group| group.len() == 3));
    let is_valid = is_grouped && groups.iter().all(is_digits);

    match groups.concat().parse() {
        Ok(count) if is_valid => Ok(count),
        _ => Err(format!("`{}` is not a whole number: type the meter as in 48210", text.trim())),
    }
}
