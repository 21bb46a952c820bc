//! [`PreallocatedSegments`]: the files that are created ahead of use, and whether the disk is full.

use std::collections::VecDeque;
use std::io;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::disk::{Access, Disk, DiskFile};
use crate::names::SegmentNames;
use crate::options::Options;
use crate::preallocation::{
    NEW_RESERVE_FILE, RESERVE_FILE, SegmentFile, Urgency, make, make_from_recycled, make_reserve,
    remove_reserve,
};
use crate::room::{is_full, remove_left_over};
use crate::sector::offset_bytes;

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
    names: SegmentNames,
    /// How many sectors a segment has unless it needs more.
    segment_sectors: u32,
    /// How many sectors the reserve has; 0 for no reserve.
    reserve_sectors: u32,

    /// The next segment, if it has been created.
    ready: Option<SegmentFile<D::File>>,
    reserve: Option<D::File>,
    /// The number of the next segment, once the current one is half full.
    wanted: Option<u32>,
    workload: Workload,
    in_progress: Option<Job>,
    /// Segments that wait for a new number, the oldest first.
    recycled: VecDeque<u32>,

    is_disk_full: bool,
    /// The disk had no space to overwrite a segment, and none was found since. Implies
    /// `is_disk_full`.
    is_overwrite_rejected: bool,
    worker: Option<Worker<D::File>>,
}

/// How many segments wait for a new number at most.
const MAX_RECYCLED: usize = 4;

/// The size of the recent batches, which decides how the next segment is prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    /// Latency limits the log. The segment is filled with zeros, which makes each sync cheaper.
    SmallBatches,
    /// Bandwidth limits the log. Zeros would cost more than they save, so space is only reserved.
    Bulk,
}

/// Whether to wait for the file that the worker is creating.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Block,
    Poll,
}

/// A file to create.
#[derive(Clone, Copy, Debug)]
enum Job {
    /// Segment `number`, made from the `recycled` segment if there is one.
    Segment { number: u32, recycled: Option<u32>, workload: Workload },
    /// The reserve.
    Reserve,
}

/// A file that was created.
#[derive(Debug)]
enum CreatedFile<F> {
    Segment(SegmentFile<F>),
    Reserve(F),
}

/// The files that existed when the log was opened.
#[derive(Debug)]
pub(crate) struct ExistingFiles<F> {
    pub(crate) ready: Option<SegmentFile<F>>,
    pub(crate) reserve: Option<F>,
}

/// The thread that creates files in the background.
#[derive(Debug)]
struct Worker<F> {
    /// Dropping the sender makes the thread exit.
    jobs: Option<Sender<Job>>,
    /// Set while the log waits for the file that is being created.
    urgency: Urgency,
    made: Receiver<io::Result<CreatedFile<F>>>,
    thread: Option<JoinHandle<()>>,
}

impl<D: Disk> PreallocatedSegments<D> {
    /// Adopts the files that were `found`, and begins to create the missing ones.
    pub(crate) fn new(
        disk: D,
        names: SegmentNames,
        options: &Options,
        found: ExistingFiles<D::File>,
    ) -> io::Result<Self> {
        let segment_sectors = options.segment_sectors();
        let reserve_sectors = options.reserve_sectors();
        let worker = if options.background {
            Some(start_worker(&disk, &names, segment_sectors, reserve_sectors)?)
        } else {
            None
        };

        let ExistingFiles { ready, reserve } = found;
        let mut preallocated = Self {
            disk,
            names,
            segment_sectors,
            reserve_sectors,
            ready,
            reserve,
            wanted: None,
            workload: Workload::SmallBatches,
            in_progress: None,
            recycled: VecDeque::new(),
            is_disk_full: false,
            is_overwrite_rejected: false,
            worker,
        };
        preallocated.make_missing()?;
        Ok(preallocated)
    }

    /// Requests segment `number`, which is created in the background to suit `workload`.
    pub(crate) fn request(&mut self, number: u32, workload: Workload) {
        self.wanted = Some(number);
        self.workload = workload;

        if self.worker.is_some() && !self.is_disk_full && self.collect(Wait::Poll).is_ok() {
            self.start_next_job();
        }
    }

    /// Whether a file is missing because the disk is full.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    /// Whether the disk rejects overwrites. Then even existing segments may be of no use.
    pub(crate) fn is_overwrite_rejected(&self) -> bool {
        self.is_overwrite_rejected
    }

    /// Frees space after the disk rejected an overwrite of a segment, as a full copy-on-write file
    /// system does. There, only the space of the reserve helps. Returns `false` if there is no
    /// reserve.
    pub(crate) fn release_space(&mut self) -> io::Result<bool> {
        self.is_disk_full = true;
        self.is_overwrite_rejected = true;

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
        if self.is_overwrite_rejected && self.has_space_again() {
            self.is_overwrite_rejected = false;
        }

        if self.is_disk_full && !self.is_overwrite_rejected {
            // Other errors of the disk are reported when the log needs the file.
            let _ = self.make_missing();
            // Nothing is missing if the disk only rejected an overwrite.
            self.is_disk_full &= self.missing().is_some();
        }
    }

    /// Whether the disk has space for the reserve and one more segment. Space for the reserve alone
    /// is not enough: it was freed a moment ago, and the next overwrite would be rejected again.
    fn has_space_again(&mut self) -> bool {
        // The worker may be creating a file of the same name.
        if self.collect(Wait::Poll).is_err() || self.in_progress.is_some() {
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
        let _ = self.collect(Wait::Block);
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
        let recycled = self.recycled.pop_front_if(|_| min_sectors <= self.segment_sectors);
        let sectors = self.segment_sectors.max(min_sectors);
        // The log waits, so space that is only reserved has to do. Without a worker the log always
        // waits, and every segment would stay without zeros; then filling it is worth the time.
        let urgency = if self.worker.is_some() { Urgency::urgent() } else { Urgency::default() };

        match make_segment(&self.disk, &self.names, number, sectors, recycled, &urgency) {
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

    /// Turns the reserve into segment `number`. Returns `None` if it is missing or too small.
    fn take_reserve(
        &mut self,
        number: u32,
        min_sectors: u32,
    ) -> io::Result<Option<SegmentFile<D::File>>> {
        let sectors = self.reserve_sectors;
        let Some(file) = self.reserve.take_if(|_| sectors >= min_sectors) else { return Ok(None) };

        // The reserve is already full of zeros and durable. So only its name has to change, which
        // needs no space for data.
        self.disk.rename(RESERVE_FILE, &self.names.of(number))?;
        self.disk.sync_directory()?;
        Ok(Some(SegmentFile { number, sectors, file }))
    }

    /// Keeps a segment that is no longer part of the log, to use it again. Returns `false` if there
    /// are enough of them, if it cannot be opened, if it has another size, or if overwriting it
    /// needs more space. Then the caller removes the file.
    pub(crate) fn recycle(&mut self, number: u32) -> bool {
        if self.is_disk_full || self.recycled.len() >= MAX_RECYCLED {
            return false;
        }

        let Ok(file) = self.disk.open(&self.names.of(number), Access::Write) else { return false };
        let is_reusable =
            file.size_bytes().is_ok_and(|it| it == offset_bytes(self.segment_sectors))
                && file.unshare().unwrap_or(false);
        if is_reusable {
            self.recycled.push_back(number);
        }
        is_reusable
    }

    /// Removes the segments that wait for a new number, to free their space.
    pub(crate) fn remove_recycled(&mut self) -> io::Result<()> {
        while let Some(number) = self.recycled.pop_front() {
            remove_left_over(&self.disk, &self.names.of(number))?;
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
        let recycled = self.recycled.front().copied();
        Some(Job::Segment { number, recycled, workload: self.workload })
    }

    /// Removes the recycled segment that `job` uses up.
    fn consume_input(&mut self, job: Job) {
        if let Job::Segment { recycled: Some(_), .. } = job {
            self.recycled.pop_front();
        }
    }

    /// Starts creating the missing files in the background, or creates them now if there is no
    /// worker.
    fn make_missing(&mut self) -> io::Result<()> {
        if self.worker.is_some() {
            self.collect(Wait::Poll)?;
            self.start_next_job();
            return Ok(());
        }

        while let Some(job) = self.missing() {
            self.consume_input(job);
            let urgency = Urgency::default();
            let made = run_job(
                &self.disk,
                &self.names,
                job,
                self.segment_sectors,
                self.reserve_sectors,
                &urgency,
            );
            match self.accept(made) {
                // A full disk is no error here: the log can still use the rest of its segment.
                Err(error) if is_full(&error) => return Ok(()),
                accepted => accepted?,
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

    /// Takes the result of the worker's current job, if there is one.
    fn collect(&mut self, wait: Wait) -> io::Result<()> {
        let (Some(_), Some(worker)) = (self.in_progress, &self.worker) else { return Ok(()) };

        // While the log waits, the worker may skip the remaining zeros.
        worker.urgency.set(wait == Wait::Block);
        let made = match wait {
            Wait::Block => worker.made.recv().ok(),
            Wait::Poll => worker.made.try_recv().ok(),
        };
        worker.urgency.set(false);

        let Some(made) = made else { return Ok(()) };
        self.in_progress = None;
        self.accept(made)
    }

    /// Stores the result of a job. The disk stops counting as full once no file is missing.
    fn accept(&mut self, made: io::Result<CreatedFile<D::File>>) -> io::Result<()> {
        match made {
            Ok(CreatedFile::Segment(ready)) => self.ready = Some(ready),
            Ok(CreatedFile::Reserve(file)) => self.reserve = Some(file),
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
    names: &SegmentNames,
    job: Job,
    segment_sectors: u32,
    reserve_sectors: u32,
    urgency: &Urgency,
) -> io::Result<CreatedFile<D::File>> {
    match job {
        Job::Segment { number, recycled, workload } => {
            let urgency = if workload == Workload::Bulk { &Urgency::urgent() } else { urgency };
            make_segment(disk, names, number, segment_sectors, recycled, urgency)
                .map(CreatedFile::Segment)
        }
        Job::Reserve => make_reserve(disk, reserve_sectors, urgency).map(CreatedFile::Reserve),
    }
}

fn make_segment<D: Disk>(
    disk: &D,
    names: &SegmentNames,
    number: u32,
    sectors: u32,
    recycled: Option<u32>,
    urgency: &Urgency,
) -> io::Result<SegmentFile<D::File>> {
    match recycled.map(|old| make_from_recycled(disk, names, number, sectors, old)) {
        // A job that deletes old files may have taken the segment.
        Some(Err(error)) if error.kind() == io::ErrorKind::NotFound => {}
        Some(made) => return made,
        None => {}
    }
    make(disk, names, number, sectors, urgency)
}

fn start_worker<D: Disk>(
    disk: &D,
    names: &SegmentNames,
    segment_sectors: u32,
    reserve_sectors: u32,
) -> io::Result<Worker<D::File>> {
    let (jobs, requests) = bounded(1);
    let (done, made) = bounded(1);
    let urgency = Urgency::default();
    let worker_urgency = urgency.clone();
    let disk = disk.clone();
    let names = names.clone();

    let work = move || {
        for job in requests {
            let made =
                run_job(&disk, &names, job, segment_sectors, reserve_sectors, &worker_urgency);
            if let Err(error) = &made {
                warn_unless_full(&disk, &names, job, error);
            }
            if done.send(made).is_err() {
                break;
            }
        }
    };

    let thread = thread::Builder::new().name("log-spare".into()).spawn(work)?;
    Ok(Worker { jobs: Some(jobs), urgency, made, thread: Some(thread) })
}

fn warn_unless_full<D: Disk>(disk: &D, names: &SegmentNames, job: Job, error: &io::Error) {
    let path = match job {
        Job::Segment { number, .. } => disk.path(&names.of(number)),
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
