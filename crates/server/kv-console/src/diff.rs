//! Compares two values of a key: by field if both are structured, and otherwise by line.
//!
//! The time and the output are bounded for any input. Whatever is left out is counted in the
//! output, so that a diff never looks complete unless it is. `web/diff.js` shows the result.

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::{Value, json};
use similar::{Algorithm, DiffTag, capture_diff_slices_deadline, group_diff_ops};

use crate::content::{Content, MANAGED_FIELDS, Secrets, is_public};
use crate::document::Field;

/// The limits of the output: its lines, its text, and the text of one changed part of a line.
const MAX_LINES: usize = 200;
const MAX_OUTPUT_BYTES: usize = 32 << 10;
const MAX_PART_BYTES: usize = 2_000;

/// The limits of a list of paths, and of one path.
const MAX_PATHS: usize = 8;
const MAX_PATH_BYTES: usize = 300;

/// Larger values are not compared.
const MAX_INPUT_LINES: usize = 100_000;
const MAX_BINARY_BYTES: usize = 256 << 10;

/// The unchanged lines around a changed one, and the unchanged text around a changed part.
const CONTEXT_LINES: usize = 3;
const CONTEXT_BYTES: usize = 80;

/// Changed text of such a length is compared by word. Shorter text reads better in one piece.
const WORDWISE_BYTES: std::ops::Range<usize> = 200..256 << 10;

/// After this time, lines and words are compared coarsely.
const TIMEOUT: Duration = Duration::from_millis(50);

/// Returns the `Diff` of `web/diff.js`. `None` is a key that does not exist.
pub(crate) fn compare(
    key: &[u8],
    old: Option<&[u8]>,
    new: Option<&[u8]>,
    secrets: Secrets,
) -> Value {
    compare_within(TIMEOUT, key, old, new, secrets)
}

fn compare_within(
    timeout: Duration,
    key: &[u8],
    old: Option<&[u8]>,
    new: Option<&[u8]>,
    secrets: Secrets,
) -> Value {
    let mut diff = Diff { timeout, ..Diff::default() };
    if old == new {
        diff.notes.push("The value is the same.".into());
        return diff.finish();
    }

    let before = Content::of(key, old);
    let after = Content::of(key, new);
    let old = old.unwrap_or_default();
    let new = new.unwrap_or_default();

    // What a secret has replaced, or has become, is likely to hold the same data.
    diff.hides_secrets = before.is_hidden(secrets) || after.is_hidden(secrets);

    if let Some(encryption) = after.encryption.as_ref().or(before.encryption.as_ref()) {
        diff.notes.push(format!("Not compared: encrypted by Kubernetes ({encryption})."));
    } else if let (Some(old_fields), Some(new_fields)) = (&before.fields, &after.fields) {
        let changes = changes(old_fields, new_fields);
        let is_management_changed = before.managed != after.managed;
        diff.add_fields(&changes);
        if changes.is_empty() && !is_management_changed {
            diff.notes.push("No field has changed, only their order or formatting.".into());
            diff.add_values(old, new);
        }

        let managers = after.latest_managers();
        if !managers.is_empty() {
            diff.notes.push(format!("Latest manager: {}.", managers.join(" or ")));
        }
        if is_management_changed {
            diff.notes.push(format!("Not shown: {MANAGED_FIELDS}."));
        }
    } else {
        diff.add_values(old, new);
    }

    diff.finish()
}

/// Returns the paths of the changed fields, and never their values. If there are many, the last
/// entry counts the rest. It is empty unless both values exist and are structured.
pub(crate) fn changed_fields(key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) -> Vec<String> {
    if old.is_none() || new.is_none() {
        return Vec::new();
    }

    let before = Content::of(key, old);
    let after = Content::of(key, new);
    let (Some(old), Some(new)) = (&before.fields, &after.fields) else { return Vec::new() };

    let changes = changes(old, new);
    if changes.is_empty() && before.managed != after.managed {
        return vec![MANAGED_FIELDS.into()];
    }

    let mut paths: Vec<_> = changes.iter().take(MAX_PATHS).map(|it| short(it.path)).collect();
    if changes.len() > MAX_PATHS {
        paths.push(format!("… and {} more", changes.len() - MAX_PATHS));
    }
    paths
}

/// The old and the new value of a field. `None` means that the field is absent.
struct Change<'a> {
    path: &'a str,
    old: Option<&'a str>,
    new: Option<&'a str>,
}

/// Matches fields by their paths. Those with the same path are matched in their order.
fn changes<'a>(old: &'a [Field], new: &'a [Field]) -> Vec<Change<'a>> {
    let mut unmatched = HashMap::<_, VecDeque<_>>::new();
    for field in old {
        unmatched.entry(&field.path).or_default().push_back(&*field.value);
    }

    let mut take = |path| unmatched.get_mut(path).and_then(VecDeque::pop_front);
    let mut changes = Vec::new();
    for Field { path, value } in new {
        changes.push(Change { path, old: take(path), new: Some(value) });
    }

    // The old fields that are still unmatched were removed.
    for Field { path, .. } in old {
        changes.push(Change { path, old: take(path), new: None });
    }

    changes.retain(|it| it.old != it.new);
    changes
}

fn short(path: &str) -> String {
    let (head, rest) = path.split_at(path.floor_char_boundary(MAX_PATH_BYTES));
    format!("{head}{}", if rest.is_empty() { "" } else { "…" })
}

/// How the page shows a piece of a line.
#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
enum Part {
    Same,
    Changed,
    /// The console's own words, in the place of text that is left out.
    Note,
}

#[derive(Default)]
struct Diff {
    lines: Vec<Value>,
    notes: Vec<String>,
    output_bytes: usize,
    omitted_lines: usize,
    has_shortened_change: bool,
    hides_secrets: bool,
    has_hidden: bool,
    timeout: Duration,
    /// Set by the first comparison, so that all comparisons of a diff share one timeout.
    deadline: Option<Instant>,
}

impl Diff {
    fn add_fields(&mut self, changes: &[Change<'_>]) {
        for &Change { path, old, new } in changes {
            let parts = if self.hides_secrets && !is_public(path) {
                self.has_hidden = true;
                [old, new].map(|value| value.map(|_| vec![(Part::Note, "hidden")]))
            } else {
                self.parts(old, new)
            };

            for (sign, parts) in ["-", "+"].into_iter().zip(parts) {
                if let Some(parts) = parts {
                    self.add_line(sign, Some(path), &parts);
                }
            }
        }
    }

    fn add_values(&mut self, old: &[u8], new: &[u8]) {
        if self.hides_secrets {
            self.has_hidden = true;
            self.notes.push("The content of a secret is hidden.".into());
        } else if let (Ok(old), Ok(new)) = (str::from_utf8(old), str::from_utf8(new)) {
            self.add_text(old, new);
        } else if old.len().max(new.len()) <= MAX_BINARY_BYTES {
            self.notes.push("Binary data: bytes other than ASCII are shown as escapes.".into());
            self.add_text(&old.escape_ascii().to_string(), &new.escape_ascii().to_string());
        } else {
            self.notes.push("Not compared: binary data of more than 256 KiB.".into());
        }
    }

    fn add_text(&mut self, old: &str, new: &str) {
        // A final newline is worth showing only if one side lacks it.
        let (old, new) = old.strip_suffix('\n').zip(new.strip_suffix('\n')).unwrap_or((old, new));
        let (Some(old), Some(new)) = (lines(old), lines(new)) else {
            self.notes.push(format!("Not compared: more than {MAX_INPUT_LINES} lines."));
            return;
        };

        let operations = self.operations(&old, &new);
        for (at, hunk) in group_diff_ops(operations, CONTEXT_LINES).iter().enumerate() {
            if at > 0 {
                self.add_line(" ", None, &[(Part::Note, "unchanged lines")]);
            }

            for (tag, removed, added) in hunk.iter().map(similar::DiffOp::as_tag_tuple) {
                let removed = &old[removed];
                let added = &new[added];
                if tag == DiffTag::Equal {
                    for line in removed {
                        self.add_line(" ", None, &[(Part::Same, line)]);
                    }
                } else {
                    self.add_replacement(removed, added);
                }
            }
        }
    }

    /// Adds lines that replace others. Each is compared with the one at its position.
    fn add_replacement(&mut self, removed: &[&str], added: &[&str]) {
        // Neither side may use up the space of the other.
        let shown = removed.len().max(added.len()).min(MAX_LINES / 2);
        self.omitted_lines += removed.len().saturating_sub(shown);
        self.omitted_lines += added.len().saturating_sub(shown);

        let pairs = (0..shown).map(|at| (removed.get(at).copied(), added.get(at).copied()));
        let pairs: Vec<_> = pairs.map(|(old, new)| self.parts(old, new)).collect();

        for (side, sign) in ["-", "+"].into_iter().enumerate() {
            for parts in pairs.iter().filter_map(|pair| pair[side].as_ref()) {
                self.add_line(sign, None, parts);
            }
        }
    }

    /// Splits two versions of a line into the parts that they share, and the others.
    ///
    /// Here and in the result, each array has the old side first, and the new side second.
    fn parts<'a>(
        &mut self,
        old: Option<&'a str>,
        new: Option<&'a str>,
    ) -> [Option<Vec<(Part, &'a str)>>; 2] {
        let (Some(old), Some(new), false) = (old, new, self.is_full()) else {
            return [old, new].map(|text| text.map(|text| vec![(Part::Changed, text)]));
        };

        let (head, tail) = shared_ends(old, new);
        let middles = [old, new].map(|text| &text[head.len()..text.len() - tail.len()]);
        let mut sides = [vec![(Part::Same, head)], vec![(Part::Same, head)]];

        // Unless the middles are compared by word, each is a single token.
        let is_wordwise = WORDWISE_BYTES.contains(&(middles[0].len() + middles[1].len()));
        let words = middles.map(|text| {
            text.split_inclusive(|it: char| is_wordwise && !it.is_alphanumeric())
                .collect::<Vec<_>>()
        });

        // The operations count words. Cut the corresponding text off each side.
        let mut rests = middles;
        for operation in self.operations(&words[0], &words[1]) {
            let part = if operation.tag() == DiffTag::Equal { Part::Same } else { Part::Changed };
            for (side, range) in [operation.old_range(), operation.new_range()].iter().enumerate() {
                let length = words[side][range.clone()].iter().map(|word| word.len()).sum();
                let (text, rest) = rests[side].split_at(length);
                sides[side].push((part, text));
                rests[side] = rest;
            }
        }

        sides.map(|side| Some([side, vec![(Part::Same, tail)]].concat()))
    }

    fn operations(&mut self, old: &[&str], new: &[&str]) -> Vec<similar::DiffOp> {
        let deadline = self.deadline.get_or_insert_with(|| Instant::now() + self.timeout);
        capture_diff_slices_deadline(Algorithm::Myers, old, new, Some(*deadline))
    }

    fn is_full(&self) -> bool {
        self.lines.len() >= MAX_LINES || self.output_bytes >= MAX_OUTPUT_BYTES
    }

    fn add_line(&mut self, sign: &str, path: Option<&str>, parts: &[(Part, &str)]) {
        if self.is_full() {
            self.omitted_lines += usize::from(sign != " ");
            return;
        }

        let path = path.map(short);
        self.output_bytes += path.as_ref().map_or(0, String::len);

        // One line with many changes must leave space for its other version.
        let limit = self.output_bytes + MAX_OUTPUT_BYTES / 3;
        let mut shown = Vec::new();
        for &(part, text) in parts.iter().filter(|(_, text)| !text.is_empty()) {
            if self.output_bytes >= limit {
                self.has_shortened_change = true;
                shown.push((Part::Note, "the rest of the line".into()));
                break;
            }

            let kept = if part == Part::Same { CONTEXT_BYTES } else { MAX_PART_BYTES / 2 };
            let pieces = abridge(part, text, kept);
            self.has_shortened_change |= part == Part::Changed && pieces.len() > 1;
            self.output_bytes += pieces.iter().map(|(_, text)| text.len() + 16).sum::<usize>();
            shown.extend(pieces);
        }

        self.lines.push(json!({ "sign": sign, "path": path, "parts": shown }));
    }

    fn finish(mut self) -> Value {
        if self.has_shortened_change {
            self.notes.push("Long changes are shown only in part.".into());
        }
        if self.omitted_lines > 0 {
            self.notes.push(format!("Changed lines that are not shown: {}.", self.omitted_lines));
        }
        json!({ "lines": self.lines, "notes": self.notes, "hasHidden": self.has_hidden })
    }
}

/// Splits text into lines, unless they are too many. Only the last one keeps its newline.
fn lines(text: &str) -> Option<Vec<&str>> {
    let mut lines: Vec<_> = text.split_inclusive('\n').take(MAX_INPUT_LINES + 1).collect();
    for line in lines.iter_mut().rev().skip(1) {
        *line = &line[..line.len() - 1];
    }
    (lines.len() <= MAX_INPUT_LINES).then_some(lines)
}

/// Returns the beginning and the end that two texts share. A changed word or number stays whole.
fn shared_ends<'a>(old: &'a str, new: &str) -> (&'a str, &'a str) {
    let head = old.bytes().zip(new.bytes()).take_while(|(old, new)| old == new).count();
    let head = &old[..old.floor_char_boundary(head)];
    let trimmed = head.trim_end_matches(char::is_alphanumeric);
    let head = if head.len() - trimmed.len() < CONTEXT_BYTES { trimmed } else { head };

    let ends = old[head.len()..].bytes().rev().zip(new[head.len()..].bytes().rev());
    let tail = ends.take_while(|(old, new)| old == new).count();
    let tail = &old[old.ceil_char_boundary(old.len() - tail)..];
    let trimmed = tail.trim_start_matches(char::is_alphanumeric);
    let tail = if tail.len() - trimmed.len() < CONTEXT_BYTES { trimmed } else { tail };

    (head, tail)
}

/// Keeps `kept` bytes at each end of a long text, and says how many lie between.
fn abridge(part: Part, text: &str, kept: usize) -> Vec<(Part, Cow<'_, str>)> {
    if text.len() <= 3 * kept {
        return vec![(part, text.into())];
    }

    let start = text.floor_char_boundary(kept);
    let end = text.ceil_char_boundary(text.len() - kept);
    let what = if part == Part::Same { "unchanged" } else { "more" };
    let note = format!("{} {what} bytes", end - start);
    vec![(part, text[..start].into()), (Part::Note, note.into()), (part, text[end..].into())]
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use super::*;
    use crate::document::tests::fixture;

    /// Writes a diff as text, with changed parts in `«»` and notes in `()`.
    fn transcript(diff: &Value) -> String {
        let mut text = String::new();
        for line in diff["lines"].as_array().unwrap() {
            text += line["sign"].as_str().unwrap();
            text.extend(line["path"].as_str().map(|path| format!("{path}: ")));
            for part in line["parts"].as_array().unwrap() {
                let content = part[1].as_str().unwrap();
                text.extend(match part[0].as_str().unwrap() {
                    "changed" => ["«", content, "»"],
                    "note" => ["(", content, ")"],
                    _ => ["", content, ""],
                });
            }
            text += "\n";
        }

        for note in diff["notes"].as_array().unwrap() {
            writeln!(text, "{}", note.as_str().unwrap()).unwrap();
        }
        text
    }

    /// Returns the exact diff, however slow the machine is.
    fn shown(old: impl AsRef<[u8]>, new: impl AsRef<[u8]>) -> String {
        let [old, new] = [old.as_ref(), new.as_ref()].map(Some);
        transcript(&compare_within(Duration::from_hours(1), b"key", old, new, Secrets::Hide))
    }

    #[test]
    fn a_final_newline_is_shown_where_it_is_the_change() {
        assert_eq!(shown("secret", "secret\n"), "-«secret»\n+«secret\n»\n");
        assert_eq!(shown("a\n", "a\nb\n"), " a\n+«b»\n");
        assert_eq!(shown("a", "a\nb"), " a\n+«b»\n");
    }

    #[test]
    fn all_changes_in_a_long_line_are_shown() {
        let line = |word| format!("{0}{word} {0}{word} {0}", "é ".repeat(2_000));
        let text = shown(line("old"), line("new"));
        assert_eq!((text.matches("«old").count(), text.matches("«new").count()), (2, 2), "{text}");
        assert!(text.contains("unchanged bytes)") && text.len() < 2_000, "{text}");
    }

    #[test]
    fn json_is_compared_by_field_without_rounding_or_merging() {
        let old = r#"{"id":12345678901234567890,"a":1,"a":2,"x.y":[true],"gone":{}}"#;
        let new = r#"{"id": 12345678901234567891, "a": 1, "a": "2", "x.y": [true, null]}"#;
        let expected = "-id: «12345678901234567890»\n+id: «12345678901234567891»\n\
                        -a: «2»\n+a: «\"2\"»\n+[\"x.y\"][1]: «null»\n-gone: «{}»\n";
        assert_eq!(shown(old, new), expected);

        let paths = changed_fields(b"key", Some(old.as_bytes()), Some(new.as_bytes()));
        assert_eq!(paths, ["id", "a", "[\"x.y\"][1]", "gone"]);
        assert!(shown("[1]", "[ 1]").ends_with("only their order or formatting.\n"));
    }

    #[test]
    fn objects_of_kubernetes_are_compared_by_field() {
        let old = fixture("deployment-1.bin");
        let new = fixture("deployment-2.bin");

        let expected = "-metadata.generation: «1»\n+metadata.generation: «2»\n\
                        +metadata.annotations.foo: «\"bar\"»\n\
                        -spec.replicas: «2»\n+spec.replicas: «0»\n\
                        Latest manager: autoscaler.\nNot shown: metadata.managedFields.\n";
        assert_eq!(shown(&old, &new), expected);

        let paths = ["metadata.generation", "metadata.annotations.foo", "spec.replicas"];
        assert_eq!(changed_fields(b"key", Some(&old), Some(&new)), paths);

        let expected = "Not compared: encrypted by Kubernetes (aescbc v1, key1).\n";
        assert_eq!(shown(&old, fixture("encrypted.bin")), expected);
    }

    #[test]
    fn no_diff_has_a_secret_until_it_is_asked_for() {
        let secret = fixture("secret-1.bin");
        let next = fixture("secret-2.bin");
        let json = br#"{"kind":"Secret","stringData":{"password":"hunter2"}}"#;
        let spaced = [json.as_slice(), b" "].concat();
        let pairs: [(&[u8], Option<&[u8]>); 5] = [
            (&secret, Some(&next)),
            (&secret, None),
            (&secret, Some(b"text")),
            (json, Some(&spaced)),
            (json, Some(br#"{"copy":"hunter2"}"#)),
        ];

        for (at, (one, other)) in pairs.into_iter().enumerate() {
            for (old, new) in [(Some(one), other), (other, Some(one))] {
                for reveal in [false, true] {
                    let diff = compare(b"key", old, new, Secrets::from(reveal));
                    assert_eq!(diff.to_string().contains("hunter2"), reveal, "{at}: {diff}");
                    assert_eq!(diff["hasHidden"], !reveal, "{at}");
                }
            }
        }
    }

    #[test]
    fn the_output_is_bounded_and_says_what_it_leaves_out() {
        let values: [fn(&str) -> Vec<u8>; 8] = [
            |it| it.repeat(1 << 20).into(),
            |it| format!("{it}\n").repeat(5_000).into(),
            |it| format!("{it}\n").repeat(200_000).into(),
            |it| format!("{it} same ").repeat(5_000).into(),
            |it| format!("[{}0]", format!("{it},").repeat(5_000)).into(),
            |it| format!("{}{}{}", "[".repeat(9_000), it.repeat(9_000), "]".repeat(9_000)).into(),
            |it| {
                format!("{{\"{}\":[{}0]}}", "n".repeat(99_000), format!("{it},").repeat(9_000))
                    .into()
            },
            |it| [&[0xff], it.repeat(1 << 20).as_bytes()].concat(),
        ];

        for (at, value) in values.iter().enumerate() {
            let old = value("1");
            let new = value("2");
            let diff = compare(b"key", Some(&old), Some(&new), Secrets::Hide);

            assert!(diff.to_string().len() < 2 * MAX_OUTPUT_BYTES, "{at}");
            assert_ne!(diff["notes"], json!([]), "{at}");
            assert!(changed_fields(b"key", Some(&old), Some(&new)).len() <= MAX_PATHS + 1, "{at}");
        }
    }
}
