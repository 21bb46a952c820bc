//! [`PreallocatedSegments`]: the files that are created ahead of use, and whether the disk is full.

use std::collections::VecDeque;
use std::io;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::disk::{Access, Disk, DiskFile};
use crate::preallocation::{
    NEW_RESERVE_FILE, RESERVE_FILE, SegmentFile, Urgency, make, make_from_recycled, make_reserve,
    remove_reserve,
};
use crate::room::{is_full, remove_left_over};
use crate::sector::offset_bytes;
use crate::segment::file_name;

/// The next segment and the reserve. They are created ahead of use by a thread, or, without that
/// thread, when they are needed.
///
/// Invariants:
/// 1. At most one file is being created, and never one that exists.
/// 2. The reserve is used only if the disk has no space for a segment, or for compaction.
/// 3. A missing file is created at the next opportunity. If the disk is known to be full, only
///    [`PreallocatedSegments::look_for_room`] tries again.
/// 4. Recycled segments are no longer part of the log, and that is durable. There are at most
///    [`MAX_RECYCLED`], and none on a disk that is known to be full.
#[derive(Debug)]
pub(crate) struct PreallocatedSegments<D: Disk> {
    disk: D,
    /// How many sectors a segment has unless it needs more.
    segment_sectors: u32,
    /// How many the reserve has; 0 for none.
    reserve_sectors: u32,
    ready: Option<SegmentFile<D::File>>,
    reserve: Option<D::File>,
    /// The number of the next segment, once the current one is half full.
    wanted: Option<u32>,
    is_bulk: bool,
    in_progress: Option<Job>,
    /// Segments that wait for a new number, the oldest first.
    recycled: VecDeque<u32>,
    is_disk_full: bool,
    /// The disk had no space to overwrite a segment, and none was found since. Implies
    /// `is_disk_full`.
    is_overwrite_refused: bool,
    worker: Option<Worker<D::File>>,
}

/// How many segments wait for a new number at most.
const MAX_RECYCLED: usize = 4;

/// A file to create.
#[derive(Clone, Copy, Debug)]
enum Job {
    /// A segment of this number, from the recycled segment `of` if there is one.
    Segment { number: u32, of: Option<u32>, is_bulk: bool },
    /// The reserve.
    Reserve,
}

/// A file that was created.
#[derive(Debug)]
enum Made<F> {
    Segment(SegmentFile<F>),
    Reserve(F),
}

/// The files that existed when the log was opened.
#[derive(Debug)]
pub(crate) struct ExistingFiles<F> {
    pub(crate) ready: Option<SegmentFile<F>>,
    pub(crate) reserve: Option<F>,
}

#[derive(Debug)]
struct Worker<F> {
    /// `None` tells the worker to end.
    jobs: Option<Sender<Job>>,
    /// Set while the log waits for the file that is being created.
    urgency: Urgency,
    made: Receiver<io::Result<Made<F>>>,
    thread: Option<JoinHandle<()>>,
}

impl<D: Disk> PreallocatedSegments<D> {
    /// Creates missing files, beginning with the files that were `found`.
    pub(crate) fn new(
        disk: D,
        segment_sectors: u32,
        reserve_sectors: u32,
        found: ExistingFiles<D::File>,
        in_background: bool,
    ) -> io::Result<Self> {
        let worker = if in_background {
            Some(start_worker(&disk, segment_sectors, reserve_sectors)?)
        } else {
            None
        };
        let ExistingFiles { ready, reserve } = found;
        let (wanted, in_progress, recycled, is_disk_full) = (None, None, VecDeque::new(), false);
        let mut preallocated = Self {
            disk,
            segment_sectors,
            reserve_sectors,
            ready,
            reserve,
            wanted,
            is_bulk: false,
            in_progress,
            recycled,
            is_disk_full,
            is_overwrite_refused: false,
            worker,
        };
        preallocated.make_missing(true)?;
        Ok(preallocated)
    }

    /// Requests segment `number`, which is created in the background. For `is_bulk` writes, it is
    /// not filled with zeros.
    pub(crate) fn request(&mut self, number: u32, is_bulk: bool) {
        (self.wanted, self.is_bulk) = (Some(number), is_bulk);
        if self.worker.is_some() && !self.is_disk_full && self.collect(false).is_ok() {
            self.start_next_job();
        }
    }

    /// Whether a file is missing because the disk is full.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    /// Whether the disk refuses to overwrite a segment. Then even existing segments may be of no
    /// use.
    pub(crate) fn is_overwrite_refused(&self) -> bool {
        self.is_overwrite_refused
    }

    /// Frees space after the disk refused to overwrite a segment, as a full copy-on-write file
    /// system does. There, only the space of the reserve helps. Returns `false` if there is no
    /// reserve.
    pub(crate) fn release_space(&mut self) -> io::Result<bool> {
        (self.is_disk_full, self.is_overwrite_refused) = (true, true);
        self.remove_recycled()?;
        self.release_reserve()
    }

    /// The number of sectors in files that are ready, the reserve included.
    pub(crate) fn sectors(&self) -> u32 {
        let ready = self.ready.as_ref().map_or(0, |ready| ready.sectors);
        ready + self.reserve.as_ref().map_or(0, |_| self.reserve_sectors)
    }

    /// The size that the reserve should have.
    pub(crate) fn reserve_sectors(&self) -> u32 {
        self.reserve_sectors
    }

    /// Tries again to create the files for which there was no space.
    pub(crate) fn look_for_room(&mut self) {
        self.is_overwrite_refused = self.is_overwrite_refused && !self.has_space_again();
        if self.is_disk_full && !self.is_overwrite_refused {
            // Other errors of the disk are reported when the log needs the file.
            let _ = self.make_missing(false);
            // Nothing is missing if the disk only refused an overwrite.
            self.is_disk_full &= self.missing().is_some();
        }
    }

    /// Whether the disk has space for the reserve and one more segment. Space for the reserve alone
    /// is not enough: it was freed a moment ago, and the next overwrite would be refused again.
    fn has_space_again(&mut self) -> bool {
        // The worker may be creating a file of the same name.
        if self.collect(false).is_err() || self.in_progress.is_some() {
            return false;
        }
        let wanted = offset_bytes(self.reserve_sectors) + offset_bytes(self.segment_sectors);
        let probe = self.disk.create(NEW_RESERVE_FILE).and_then(|file| file.allocate(wanted));
        probe.and(self.disk.remove(NEW_RESERVE_FILE)).is_ok()
    }

    /// Returns segment `number` with at least `min_sectors`. Blocks only if it is not ready. On a
    /// full disk, the reserve becomes the segment.
    pub(crate) fn take(
        &mut self,
        number: u32,
        min_sectors: u32,
    ) -> io::Result<SegmentFile<D::File>> {
        // An error of the worker is ignored: if its cause persists, creating the file here fails
        // too.
        let _ = self.collect(true);
        self.wanted = None;
        match self.ready.take() {
            Some(ready) if ready.number == number && ready.sectors >= min_sectors => {
                return Ok(ready);
            }
            // The preallocated segment is for later. The requested one replaces a segment that was
            // too small for its first record, and was never begun.
            Some(ready) if ready.number > number => self.ready = Some(ready),
            // Not preallocated, or too small: it is created below.
            Some(_) | None => {}
        }
        // A recycled segment has the usual size, which may be too small for a large record.
        let of = self.recycled.pop_front_if(|_| min_sectors <= self.segment_sectors);
        let sectors = self.segment_sectors.max(min_sectors);
        // The log waits, so space that is only reserved has to do. Without a worker the log always
        // waits, and every segment would stay without zeros; then filling it is worth the time.
        let urgency = if self.worker.is_some() { Urgency::urgent() } else { Urgency::default() };
        match make_segment(&self.disk, number, sectors, of, &urgency) {
            Ok(ready) => {
                self.is_disk_full &= self.missing().is_some();
                Ok(ready)
            }
            Err(error) if is_full(&error) => {
                self.record_full_disk(&error)?;
                let reserve = self.take_reserve(number, min_sectors)?;
                self.wanted = if reserve.is_none() { Some(number) } else { None };
                reserve.ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Records that the disk is full, if `error` says so, and frees the recycled segments.
    fn record_full_disk(&mut self, error: &io::Error) -> io::Result<()> {
        if !is_full(error) {
            return Ok(());
        }
        self.is_disk_full = true;
        self.remove_recycled()
    }

    fn take_reserve(
        &mut self,
        number: u32,
        min_sectors: u32,
    ) -> io::Result<Option<SegmentFile<D::File>>> {
        let sectors = self.reserve_sectors;
        let Some(file) = self.reserve.take_if(|_| sectors >= min_sectors) else { return Ok(None) };
        // The reserve is already full of zeros and durable. So only its name has to change, which
        // needs no space for data.
        self.disk.rename(RESERVE_FILE, &file_name(number))?;
        self.disk.sync_directory()?;
        Ok(Some(SegmentFile { number, sectors, file }))
    }

    /// Keeps a segment that is no longer part of the log, to use it again. Returns `false` if there
    /// are enough of them, if it has another size, or if overwriting it needs more space. Then the
    /// caller removes the file.
    pub(crate) fn recycle(&mut self, number: u32) -> io::Result<bool> {
        if self.is_disk_full || self.recycled.len() >= MAX_RECYCLED {
            return Ok(false);
        }
        let file = self.disk.open(&file_name(number), Access::Write)?;
        let is_usual = file.size_bytes()? == offset_bytes(self.segment_sectors)
            && file.unshare().unwrap_or(false);
        if is_usual {
            self.recycled.push_back(number);
        }
        Ok(is_usual)
    }

    /// Removes the segments that wait for a new number, to free their space.
    pub(crate) fn remove_recycled(&mut self) -> io::Result<()> {
        while let Some(number) = self.recycled.pop_front() {
            remove_left_over(&self.disk, &file_name(number))?;
        }
        Ok(())
    }

    /// Removes the reserve to free its space. Returns `false` if there is none.
    pub(crate) fn release_reserve(&mut self) -> io::Result<bool> {
        if self.reserve.take().is_none() {
            return Ok(false);
        }
        self.is_disk_full = true;
        remove_reserve(&self.disk)?;
        Ok(true)
    }

    /// Returns the next file to create. The reserve comes first, because it can become any segment.
    fn missing(&self) -> Option<Job> {
        if self.reserve.is_none() && self.reserve_sectors > 0 {
            return Some(Job::Reserve);
        }
        let number = self.wanted.filter(|_| self.ready.is_none())?;
        Some(Job::Segment { number, of: self.recycled.front().copied(), is_bulk: self.is_bulk })
    }

    /// Removes the recycled segment that `job` uses up.
    fn consume_input(&mut self, job: Job) {
        if let Job::Segment { of: Some(_), .. } = job {
            self.recycled.pop_front();
        }
    }

    /// Starts creating the missing files in the background, or creates them now if there is no
    /// worker.
    fn make_missing(&mut self, is_first: bool) -> io::Result<()> {
        if self.worker.is_some() {
            self.collect(false)?;
            self.start_next_job();
            return Ok(());
        }
        while let Some(job) = self.missing() {
            self.consume_input(job);
            let (segment, reserve) = (self.segment_sectors, self.reserve_sectors);
            let made = run_job(&self.disk, job, segment, reserve, &Urgency::default());
            match self.accept(made) {
                // A full disk is no error here: the log can still use the rest of its segment.
                // Other errors are reported only when the log is opened; later, the log meets them
                // when it needs the file.
                Err(error) if is_full(&error) || !is_first => return Ok(()),
                kept => kept?,
            }
        }
        Ok(())
    }

    /// Gives the worker its next job, if it has none.
    fn start_next_job(&mut self) {
        let jobs = self.worker.as_ref().and_then(|worker| worker.jobs.as_ref());
        let (None, Some(jobs), Some(job)) = (self.in_progress, jobs, self.missing()) else {
            return;
        };
        // The channel holds one job, and at most one is in progress. So it is never full.
        if jobs.try_send(job).is_ok() {
            self.in_progress = Some(job);
            self.consume_input(job);
        }
    }

    /// Takes the file that the worker has created. Waits for it if `waits`.
    fn collect(&mut self, waits: bool) -> io::Result<()> {
        let (Some(_), Some(worker)) = (self.in_progress, &self.worker) else { return Ok(()) };
        worker.urgency.set(waits);
        let made = if waits { worker.made.recv().ok() } else { worker.made.try_recv().ok() };
        worker.urgency.set(false);
        let Some(made) = made else { return Ok(()) };
        self.in_progress = None;
        self.accept(made)
    }

    fn accept(&mut self, made: io::Result<Made<D::File>>) -> io::Result<()> {
        match made {
            Ok(Made::Segment(ready)) => self.ready = Some(ready),
            Ok(Made::Reserve(file)) => self.reserve = Some(file),
            Err(error) => {
                self.record_full_disk(&error)?;
                return Err(error);
            }
        }
        self.is_disk_full &= self.missing().is_some();
        Ok(())
    }
}

fn run_job<D: Disk>(
    disk: &D,
    job: Job,
    segment_sectors: u32,
    reserve_sectors: u32,
    urgency: &Urgency,
) -> io::Result<Made<D::File>> {
    match job {
        Job::Segment { number, of, is_bulk } => {
            let urgency = if is_bulk { &Urgency::urgent() } else { urgency };
            make_segment(disk, number, segment_sectors, of, urgency).map(Made::Segment)
        }
        Job::Reserve => make_reserve(disk, reserve_sectors, urgency).map(Made::Reserve),
    }
}

fn make_segment<D: Disk>(
    disk: &D,
    number: u32,
    sectors: u32,
    of: Option<u32>,
    urgency: &Urgency,
) -> io::Result<SegmentFile<D::File>> {
    match of {
        Some(old) => make_from_recycled(disk, number, sectors, old),
        None => make(disk, number, sectors, urgency),
    }
}

fn start_worker<D: Disk>(
    disk: &D,
    segment_sectors: u32,
    reserve_sectors: u32,
) -> io::Result<Worker<D::File>> {
    let (jobs, requests) = bounded(1);
    let (done, made) = bounded(1);
    let urgency = Urgency::default();
    let waits = urgency.clone();
    let disk = disk.clone();
    let work = move || {
        for job in requests {
            let made = run_job(&disk, job, segment_sectors, reserve_sectors, &waits);
            if let Err(error) = &made {
                warn_unless_full(&disk, job, error);
            }
            if done.send(made).is_err() {
                break;
            }
        }
    };
    let thread = thread::Builder::new().name("log-spare".into()).spawn(work)?;
    Ok(Worker { jobs: Some(jobs), urgency, made, thread: Some(thread) })
}

fn warn_unless_full<D: Disk>(disk: &D, job: Job, error: &io::Error) {
    let path = match job {
        Job::Segment { number, .. } => disk.path(&file_name(number)),
        Job::Reserve => disk.path(RESERVE_FILE),
    };
    // The log reports a full disk itself, once.
    if !is_full(error) {
        log::warn!("cannot preallocate {path}: {error}; will retry when it is needed");
    }
}

impl<F> Drop for Worker<F> {
    /// Waits for the thread, which must not touch the directory after the lock is released.
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was already printed, and there is nothing to clean up.
            let _ = thread.join();
        }
    }
}
