//! A strict reader of the text format of Prometheus (version 0.0.4). It refuses what
//! `promtool check metrics` complains about.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct Page {
    samples: BTreeMap<String, f64>,
    families: BTreeSet<String>,
}

/// The metric whose lines are being read.
#[derive(Default)]
struct Family {
    name: String,
    kind: String,
    samples: usize,
    /// Of the current histogram series: the last limit, and the count up to there.
    bucket: Option<(f64, f64)>,
}

impl Page {
    /// Reads a page, or panics with the line that is wrong.
    pub fn read(text: &str) -> Self {
        assert!(text.ends_with('\n'), "the last line has no end");

        let mut page = Self::default();
        let mut family = Family::default();
        for line in text.lines() {
            if let Some(help) = line.strip_prefix("# HELP ") {
                family.end();
                let (name, help) = help.split_once(' ').unwrap_or_else(|| panic!("{line}"));
                assert!(is_name(name) && !help.trim().is_empty(), "{line}");
                assert!(page.families.insert(name.to_owned()), "it comes twice: {line}");
                family = Family { name: name.to_owned(), ..Family::default() };
            } else if let Some(kind) = line.strip_prefix("# TYPE ") {
                let (name, kind) = kind.split_once(' ').unwrap_or_else(|| panic!("{line}"));
                assert!(name == family.name && family.kind.is_empty(), "{line}");
                assert!(["counter", "gauge", "histogram", "untyped"].contains(&kind), "{line}");
                let has_fitting_name = name.ends_with("_total") == (kind == "counter");
                assert!(has_fitting_name || kind == "untyped", "{line}");
                kind.clone_into(&mut family.kind);
            } else {
                page.read_sample(line, &mut family);
            }
        }

        family.end();
        page
    }

    fn read_sample(&mut self, line: &str, family: &mut Family) {
        let (series, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("{line}"));
        let value = value.parse().unwrap_or_else(|_| panic!("{line}"));
        let (name, labels) = match series.split_once('{') {
            Some((name, labels)) => (name, read_labels(labels, line)),
            None => (series, BTreeMap::new()),
        };

        let part = name.strip_prefix(&family.name).unwrap_or_else(|| panic!("{line}"));
        match (family.kind.as_str(), part) {
            ("counter" | "gauge" | "untyped", "") | ("histogram", "_sum") => {}
            ("histogram", "_bucket") => family.read_bucket(&labels["le"], value, line),
            ("histogram", "_count") => {
                let last = family.bucket.take().unwrap_or_else(|| panic!("{line}"));
                assert_eq!(last, (f64::INFINITY, value), "{line}");
            }
            _ => panic!("it belongs to no metric: {line}"),
        }

        assert!(self.samples.insert(series.to_owned(), value).is_none(), "it comes twice: {line}");
        family.samples += 1;
    }

    /// Returns the value of a series, written as in the text.
    pub fn value(&self, series: &str) -> f64 {
        *self.samples.get(series).unwrap_or_else(|| panic!("there is no {series}: {self:#?}"))
    }
}

impl Family {
    fn read_bucket(&mut self, limit: &str, count: f64, line: &str) {
        let limit = if limit == "+Inf" { f64::INFINITY } else { limit.parse().unwrap() };
        let ascends = self.bucket.is_none_or(|(before, fewer)| before < limit && fewer <= count);
        assert!(ascends, "{line}");
        self.bucket = Some((limit, count));
    }

    fn end(&self) {
        assert!(self.name.is_empty() || self.samples > 0, "{} has no samples", self.name);
        assert!(self.bucket.is_none(), "{} has no count", self.name);
    }
}

fn is_name(name: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    !name.is_empty() && !name.as_bytes()[0].is_ascii_digit() && name.bytes().all(is_part)
}

/// Reads `name="value",...}`.
fn read_labels(text: &str, line: &str) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    let mut rest = text;
    loop {
        let (name, value) = rest.split_once("=\"").unwrap_or_else(|| panic!("{line}"));
        let (value, after) = value.split_once('"').unwrap_or_else(|| panic!("{line}"));
        // No value of ours needs an escape.
        assert!(is_name(name) && !value.contains(['\\', '\n']), "{line}");
        assert!(labels.insert(name.to_owned(), value.to_owned()).is_none(), "{line}");

        match after.strip_prefix(',') {
            Some(next) => rest = next,
            None => break assert_eq!(after, "}", "{line}"),
        }
    }
    labels
}
