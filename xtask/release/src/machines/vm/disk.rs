//! A disk with a volatile write cache, which QEMU attaches through the NBD protocol.
//!
//! Killing QEMU discards the guest's page cache, but an image file would keep every write that the
//! guest has submitted. A real disk guarantees only the writes before a completed flush. This disk
//! can lose any other sector, which is the worst case that `docs/internals/formats/log.md` allows.

use std::io::{self, BufReader, Read, Write};
use std::ops::Range;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

const SECTOR_BYTES: usize = 512;

// From the NBD specification. Its "oldstyle" handshake needs no negotiation.
const OLDSTYLE_MAGIC: u64 = 0x0000_4202_8186_1253;
const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
const FLAG_HAS_FLAGS: u32 = 1;
const FLAG_SEND_FLUSH: u32 = 1 << 2;
const COMMAND_READ: u16 = 0;
const COMMAND_WRITE: u16 = 1;
const COMMAND_FLUSH: u16 = 3;

/// What a disk does when the guest flushes its cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnFlush {
    Persist,
    /// Reports success without persisting anything, as faulty hardware does.
    Lie,
    /// Stops responding until the power is cut.
    Stall,
}

/// A handle to a disk in memory.
#[derive(Clone)]
pub(super) struct Disk(Arc<Mutex<Medium>>);

struct Medium {
    /// The contents that reads return.
    bytes: Vec<u8>,
    /// The offset and the previous contents of each sector written since the last flush, in order.
    undo_log: Vec<(usize, Vec<u8>)>,
    on_flush: OnFlush,
    is_stalled: bool,
}

impl Disk {
    pub(super) fn new(size_bytes: usize) -> Self {
        Self(Arc::new(Mutex::new(Medium {
            bytes: vec![0; size_bytes],
            undo_log: Vec::new(),
            on_flush: OnFlush::Persist,
            is_stalled: false,
        })))
    }

    /// Serves one connection after another, for the lifetime of this process.
    pub(super) fn listen(&self, socket: &Path) -> io::Result<()> {
        let listener = UnixListener::bind(socket)?;
        let disk = self.clone();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                // The guest sees any error as a failed disk.
                let _ = disk.serve(&stream);
            }
        });
        Ok(())
    }

    pub(super) fn on_flush(&self, behaviour: OnFlush) {
        self.medium().on_flush = behaviour;
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.medium().is_stalled
    }

    /// Undoes each unflushed sector write for which `is_lost` returns true, and returns their
    /// number. The disk must have stalled, so that no request is in flight. It then works again.
    pub(super) fn lose_power(&self, mut is_lost: impl FnMut() -> bool) -> usize {
        let mut medium = self.medium();
        let mut lost = std::mem::take(&mut medium.undo_log);
        lost.retain(|_| is_lost());
        for (offset, previous) in lost.iter().rev() {
            medium.bytes[*offset..][..previous.len()].copy_from_slice(previous);
        }

        medium.on_flush = OnFlush::Persist;
        medium.is_stalled = false;
        lost.len()
    }

    fn medium(&self) -> MutexGuard<'_, Medium> {
        self.0.lock().expect("QEMU stays within the disk's size, so no request panics")
    }

    fn serve(&self, mut stream: &UnixStream) -> io::Result<()> {
        let size_bytes = self.medium().bytes.len() as u64;
        stream.write_all(b"NBDMAGIC")?;
        stream.write_all(&OLDSTYLE_MAGIC.to_be_bytes())?;
        stream.write_all(&size_bytes.to_be_bytes())?;
        stream.write_all(&(FLAG_HAS_FLAGS | FLAG_SEND_FLUSH).to_be_bytes())?;
        stream.write_all(&[0; 124])?;

        let mut reader = BufReader::new(stream);
        loop {
            let Request { command, cookie, range } = Request::read(&mut reader)?;
            let no_error = [0; 4];
            let mut reply = [&SIMPLE_REPLY_MAGIC.to_be_bytes()[..], &no_error, &cookie].concat();

            match command {
                COMMAND_READ => reply.extend_from_slice(&self.medium().bytes[range]),
                COMMAND_WRITE => {
                    let mut data = vec![0; range.len()];
                    reader.read_exact(&mut data)?;
                    self.write(range.start, &data);
                }
                COMMAND_FLUSH => {
                    if self.flush() == OnFlush::Stall {
                        // The flush gets no reply, and later requests are discarded.
                        return io::copy(&mut reader, &mut io::sink()).map(drop);
                    }
                }
                _ => return Err(io::ErrorKind::Unsupported.into()),
            }
            stream.write_all(&reply)?;
        }
    }

    fn write(&self, start: usize, data: &[u8]) {
        let mut medium = self.medium();
        for (offset, sector) in (start..).step_by(SECTOR_BYTES).zip(data.chunks(SECTOR_BYTES)) {
            let stored = &mut medium.bytes[offset..][..sector.len()];
            let previous = stored.to_vec();
            stored.copy_from_slice(sector);
            medium.undo_log.push((offset, previous));
        }
    }

    /// Returns how the flush was handled.
    fn flush(&self) -> OnFlush {
        let mut medium = self.medium();
        match medium.on_flush {
            OnFlush::Persist => medium.undo_log.clear(),
            OnFlush::Lie => {}
            OnFlush::Stall => medium.is_stalled = true,
        }
        medium.on_flush
    }
}

/// The header of an NBD request.
struct Request {
    command: u16,
    cookie: [u8; 8],
    range: Range<usize>,
}

impl Request {
    fn read(reader: &mut impl Read) -> io::Result<Self> {
        let _magic_and_flags: [u8; 6] = read_array(reader)?;
        let command = u16::from_be_bytes(read_array(reader)?);
        let cookie = read_array(reader)?;
        let offset = u64::from_be_bytes(read_array(reader)?);
        let length = u32::from_be_bytes(read_array(reader)?);

        let start = usize::try_from(offset).map_err(io::Error::other)?;
        Ok(Self { command, cookie, range: start..start + length as usize })
    }
}

fn read_array<const N: usize>(reader: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first byte of each sector.
    fn sectors(disk: &Disk) -> Vec<u8> {
        disk.medium().bytes.iter().copied().step_by(SECTOR_BYTES).collect()
    }

    #[test]
    fn only_an_honest_and_completed_flush_protects_writes() {
        for (behaviour, expected) in [(OnFlush::Persist, 1), (OnFlush::Lie, 0), (OnFlush::Stall, 0)]
        {
            let disk = Disk::new(SECTOR_BYTES);
            disk.on_flush(behaviour);
            disk.write(0, &[1; SECTOR_BYTES]);
            disk.flush();
            disk.write(0, &[2; SECTOR_BYTES]);

            disk.lose_power(|| true);
            assert_eq!(sectors(&disk), [expected], "{behaviour:?}");
        }
    }

    #[test]
    fn a_power_cut_can_lose_the_middle_of_a_write() {
        let disk = Disk::new(4 * SECTOR_BYTES);
        disk.write(SECTOR_BYTES, &[1; 3 * SECTOR_BYTES]);

        let mut losses = [false, true, false].into_iter();
        assert_eq!(disk.lose_power(|| losses.next() == Some(true)), 1);
        assert_eq!(sectors(&disk), [0, 1, 0, 1]);
    }
}
