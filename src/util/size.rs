//! Formats sizes for reports and messages.

/// Formats a byte count with binary units, such as `1.2 GiB`.
pub fn bytes(count: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"];
    let mut scaled = count as f64;
    let mut unit = None;
    for next in units {
        if scaled < 1024.0 {
            break;
        }
        scaled /= 1024.0;
        unit = Some(next);
    }
    match unit {
        None => format!("{count} bytes"),
        Some(unit) if scaled < 10.0 => format!("{scaled:.1} {unit}"),
        Some(unit) => format!("{scaled:.0} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::bytes;

    #[test]
    fn formats_bytes_with_binary_units() {
        let formatted = [0, 1023, 1024, 1_500_000, 50 << 30].map(bytes);
        assert_eq!(formatted, ["0 bytes", "1023 bytes", "1.0 KiB", "1.4 MiB", "50 GiB"]);
    }
}
