//! [`Sample`]: an archive for tests, whose objects have valid first lines and no state.
//!
//! Segment `n` ends at second `10 * n`, with that revision. Full backup `n` follows segment `3 * n`
//! by two seconds. Every fourth segment ends a gap, so some full backups are in a gap.

use std::fs;
use std::path::PathBuf;

use serde::Serialize;
use tempfile::TempDir;

use super::Archive;
use super::encryption::Keys;
use super::format::{Gap, Manifest, SegmentHeader, SeriesId, header_line};
use super::span::tests::moment;
use super::storage::tests::location;

pub(crate) const ID: SeriesId = SeriesId { timeline: 1, number: 1 };

pub(crate) struct Sample {
    pub(crate) archive: Archive,
    dir: TempDir,
}

impl Sample {
    pub(crate) fn with_fulls(count: u64) -> Self {
        let dir = TempDir::new().unwrap();
        let storage = location(dir.path().to_str().unwrap()).open().unwrap();
        let sample = Self { archive: Archive { storage, keys: Keys::default() }, dir };
        sample.add_series(ID, count);
        sample
    }

    pub(crate) fn add_series(&self, id: SeriesId, count: u64) {
        let mut header = SegmentHeader::default();
        for segment in 1..=3 * count + 2 {
            header.after = header.end.index;
            header.newest = moment(10 * segment);
            header.end.index = header.newest.index;
            if segment % 4 == 0 {
                header.last_gap =
                    Some(Gap { from: moment(header.after), to: header.newest, segment });
            }
            if segment == 5 || segment == 14 {
                header.unproven = segment;
            }
            self.write(&id.segment(segment), header);
        }

        for number in 1..=count {
            let segment = 3 * number;
            let moment = moment(10 * segment + 2);
            let full = Manifest { number, parts: 1, moment, segment, ..Manifest::default() };
            self.write(&id.part(number, 0, 0), ());
            self.write(&id.manifest(number), full);
        }
    }

    pub(crate) fn write(&self, name: &str, content: impl Serialize) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, header_line(name, None, content, b"")).unwrap();
    }

    pub(crate) fn remove(&self, name: &str) {
        fs::remove_file(self.path(name)).unwrap();
    }

    pub(crate) fn prune_before(&self, first: u64) {
        self.write(&ID.marker(first), ());
        for segment in 1..3 * first {
            self.remove(&ID.segment(segment));
        }
        for number in 1..first {
            self.remove(&ID.part(number, 0, 0));
            self.remove(&ID.manifest(number));
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("series").join(name)
    }
}
