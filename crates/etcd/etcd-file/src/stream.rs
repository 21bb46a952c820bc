//! Writes a file from its first byte to its last, for a destination that cannot seek.
//!
//! The first pages of a file say where its trees are, which is known only at the end. So there
//! are two passes. The first writes blanks of the versions' sizes to nowhere, to learn those pages
//! and the length. Only the second reads the versions. Neither pass keeps the file.

use std::io::{self, Seek, SeekFrom, Write};

use crate::auth::Auth;
use crate::checksum::{CHECKSUM_BYTES, Sha256};
use crate::record::{Lease, Shape, Version};
use crate::writer::{FIRST_PAGES_BYTES, Totals, Writer};

/// The content of a file.
pub trait Content {
    /// Returns what the file says of the store as a whole.
    fn totals(&self) -> Totals;

    /// Returns the shape of each version, in the order of their revisions.
    fn shapes(&self) -> Box<dyn Iterator<Item = Shape> + '_>;

    /// Calls `add` with each version, in the order of their revisions.
    ///
    /// # Errors
    ///
    /// The first error of `add`, or the reason why the versions cannot be read.
    fn versions(&self, add: &mut dyn FnMut(&Version<'_>) -> io::Result<()>) -> io::Result<()>;

    /// Returns the leases, in the order of their ids.
    fn leases(&self) -> Vec<Lease>;

    fn auth(&self) -> Auth {
        Auth::default()
    }
}

/// What must be known of a file before its first byte is written.
#[derive(Debug)]
pub struct Layout {
    first_pages: Vec<u8>,
    length_bytes: u64,
}

impl Layout {
    /// Runs the first pass.
    pub fn of(content: &dyn Content) -> io::Result<Self> {
        Pass::run(content, vec![0; FIRST_PAGES_BYTES], io::sink(), |writer| {
            content.shapes().try_for_each(|shape| writer.add_blank(shape))
        })
    }

    /// Returns the length of the file, without its checksum.
    pub fn length_bytes(&self) -> u64 {
        self.length_bytes
    }

    /// Writes the file of the same content to `out`, and returns its checksum.
    ///
    /// # Errors
    ///
    /// If the content cannot be read or has changed, or if `out` fails.
    pub fn write(self, content: &dyn Content, out: impl Write) -> io::Result<[u8; CHECKSUM_BYTES]> {
        let mut out = Hashed { out, hash: Sha256::default() };
        let written = Pass::run(content, self.first_pages.clone(), &mut out, |writer| {
            content.versions(&mut |version| writer.add(version))
        })?;

        // The first pages record the page count, so they reveal a change of the length.
        if written.first_pages != self.first_pages {
            return Err(io::Error::other("the content changed while it was written"));
        }
        Ok(out.hash.finish())
    }
}

/// A file for a [`Writer`], which appends pages and finally overwrites the first ones.
struct Pass<W> {
    out: W,
    /// Receives the writes to the first pages, because `run` has already sent those to `out`.
    layout: Layout,
    position: u64,
}

impl<W: Write> Pass<W> {
    fn run(
        content: &dyn Content,
        first_pages: Vec<u8>,
        mut out: W,
        add_versions: impl FnOnce(&mut Writer<Self>) -> io::Result<()>,
    ) -> io::Result<Layout> {
        out.write_all(&first_pages)?;

        let layout = Layout { first_pages, length_bytes: 0 };
        let mut writer = Writer::new(Self { out, layout, position: 0 })?;
        writer.set_auth(content.auth());
        add_versions(&mut writer)?;
        let (pass, _) = writer.finish(&content.totals(), content.leases())?;
        Ok(pass.layout)
    }
}

impl<W: Write> Write for Pass<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let position = usize::try_from(self.position).unwrap_or(usize::MAX);
        let count = match self.layout.first_pages.get_mut(position..) {
            Some(mut rest @ [_, ..]) => rest.write(bytes)?,
            _ => self.out.write(bytes)?,
        };

        self.position += count as u64;
        self.layout.length_bytes = self.layout.length_bytes.max(self.position);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl<W> Seek for Pass<W> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = match to {
            SeekFrom::Start(0) => 0,
            SeekFrom::End(0) => self.layout.length_bytes,
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        Ok(self.position)
    }
}

struct Hashed<W> {
    out: W,
    hash: Sha256,
}

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.out.write(bytes)?;
        self.hash.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
