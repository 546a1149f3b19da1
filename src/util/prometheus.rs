//! Writes metrics in the Prometheus text format, version 0.0.4.
//!
//! The crate `prometheus-client` is avoided: it keeps its own registry and writes OpenMetrics.
//! Readers of the text format, such as node_exporter's textfile collector, take its counters for
//! untyped.

use std::fmt::{Display, Write};

/// A page of metrics under construction.
pub struct Page {
    prefix: &'static str,
    text: String,
}

/// The values of one histogram.
pub struct Histogram<'a> {
    /// The upper bound and count of each bucket. The counts are not cumulative.
    pub buckets: &'a mut dyn Iterator<Item = (f64, u64)>,
    /// The number of all values, including those above the last bound.
    pub count: u64,
    /// The sum of all values.
    pub sum: f64,
}

impl Page {
    /// Creates an empty page whose metric names start with `prefix` and an underscore.
    pub fn new(prefix: &'static str) -> Page {
        Page { prefix, text: String::with_capacity(8 << 10) }
    }

    /// Adds a counter: a value that only increases while the process runs.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.metric(name, "counter", help, value);
    }

    /// Adds a gauge.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.metric(name, "gauge", help, value);
    }

    /// Adds a gauge with one sample for each value of `label`.
    pub fn gauges<'a, V: Display>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl Iterator<Item = (&'a str, V)>,
    ) {
        let name = self.write_header(name, "gauge", help);
        for (label_value, value) in values {
            let label_value = escape_label(label_value);
            let _ = writeln!(self.text, "{name}{{{label}=\"{label_value}\"}} {value}");
        }
    }

    /// Adds a gauge of value 1 whose labels, given as names and values, carry the information.
    pub(crate) fn info(&mut self, name: &str, help: &str, labels: &[(&str, &str)]) {
        let name = self.write_header(name, "gauge", help);
        let pairs = labels.iter().map(|(key, value)| format!("{key}=\"{}\"", escape_label(value)));
        let _ = writeln!(self.text, "{name}{{{}}} 1", pairs.collect::<Vec<_>>().join(","));
    }

    /// Adds a histogram.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: Histogram<'_>) {
        let Histogram { buckets, count, sum } = histogram;
        let name = self.write_header(name, "histogram", help);
        let mut cumulative = 0;
        for (bound, in_bucket) in buckets {
            cumulative += in_bucket;
            let _ = writeln!(self.text, "{name}_bucket{{le=\"{bound}\"}} {cumulative}");
        }
        let _ = writeln!(self.text, "{name}_bucket{{le=\"+Inf\"}} {count}");
        let _ = writeln!(self.text, "{name}_sum {sum}\n{name}_count {count}");
    }

    /// Returns the page's text.
    pub fn finish(self) -> String {
        self.text
    }

    fn metric(&mut self, name: &str, kind: &str, help: &str, value: impl Display) {
        let name = self.write_header(name, kind, help);
        let _ = writeln!(self.text, "{name} {value}");
    }

    /// Writes the `HELP` and `TYPE` lines, and returns the metric's full name.
    fn write_header(&mut self, name: &str, kind: &str, help: &str) -> String {
        let name = format!("{}_{name}", self.prefix);
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        name
    }
}

fn escape_label(value: &str) -> String {
    let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    // The format cannot represent other control characters, so write their Rust escape sequence
    // with its backslash escaped.
    let escaped =
        |c: char| if c.is_control() { format!("\\{}", c.escape_debug()) } else { c.to_string() };
    value.chars().map(escaped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_holds_no_control_character() {
        let mut page = Page::new("keepfs");
        page.gauges("age", "Years.", "who", [("a\x1b[2J\r\n", 1)].into_iter());
        assert!(page.text.contains(r#"{who="a\\u{1b}[2J\\r\n"} 1"#), "{}", page.text);
    }

    #[test]
    fn a_page_is_in_the_text_format() {
        let mut page = Page::new("keepfs");
        page.counter("words_total", "Words.", 3);
        page.gauge("warmth", "Degrees.", 1.5);
        page.gauges("age", "Years.", "who", [("a", 1), ("b\"\\", 2)].into_iter());
        let buckets = &mut [(0.001, 2), (0.5, 1)].into_iter();
        page.histogram("took_seconds", "Time.", Histogram { buckets, count: 4, sum: 2.5 });
        let expected = "\
# HELP keepfs_words_total Words.
# TYPE keepfs_words_total counter
keepfs_words_total 3
# HELP keepfs_warmth Degrees.
# TYPE keepfs_warmth gauge
keepfs_warmth 1.5
# HELP keepfs_age Years.
# TYPE keepfs_age gauge
keepfs_age{who=\"a\"} 1
keepfs_age{who=\"b\\\"\\\\\"} 2
# HELP keepfs_took_seconds Time.
# TYPE keepfs_took_seconds histogram
keepfs_took_seconds_bucket{le=\"0.001\"} 2
keepfs_took_seconds_bucket{le=\"0.5\"} 3
keepfs_took_seconds_bucket{le=\"+Inf\"} 4
keepfs_took_seconds_sum 2.5
keepfs_took_seconds_count 4
";
        assert_eq!(page.finish(), expected);
    }
}
