//! Lists whose values are not in the page cache.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_proto::Range;
use kv_store::Store;
use raft_storage::{Access, Disk, DiskFile};

use crate::support::Fed;
use crate::support::sim_disk::{SimDisk, new_disk};
use crate::support::workload::unscrubbed;

#[test]
fn a_list_of_scattered_values_keeps_a_bounded_number_of_reads_in_flight() {
    let disk = new_disk();
    let mut fed = Fed { store: Store::open_on(disk.clone(), &unscrubbed()).unwrap() };
    for number in 0..200 {
        fed.put(&format!("listed/{number}"), "value");
        fed.put(&format!("other/{number}"), "value");
    }
    drop(fed);

    let device = Arc::<Mutex<Device>>::default();
    let cold = Cold { inner: disk, device: Arc::clone(&device) };
    let store = Store::open_on(cold, &unscrubbed()).unwrap();
    *device.lock().unwrap() = Device::default();
    assert_eq!(store.range(&Range::prefix(b"listed/")).unwrap().kvs.len(), 200);

    let device = std::mem::take(&mut *device.lock().unwrap());
    assert!(device.waits <= 200_usize.div_ceil(32), "{} reads have waited", device.waits);
    assert_eq!(device.max_in_flight, 32);
    assert!(device.in_flight.is_empty(), "nothing is prefetched in vain");
}

#[derive(Debug, Default)]
struct Device {
    /// The offset and the length of what was prefetched, and not read yet.
    in_flight: BTreeSet<(u64, u64)>,
    max_in_flight: usize,
    waits: usize,
}

/// A disk or a file on which every read waits, unless it was prefetched.
#[derive(Clone, Debug)]
struct Cold<T> {
    inner: T,
    device: Arc<Mutex<Device>>,
}

impl Disk for Cold<SimDisk> {
    type File = Cold<<SimDisk as Disk>::File>;
    type Lock = <SimDisk as Disk>::Lock;

    fn directory(&self) -> String {
        self.inner.directory()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn open(&self, name: &str, access: Access) -> io::Result<Self::File> {
        Ok(Cold { inner: self.inner.open(name, access)?, device: Arc::clone(&self.device) })
    }

    fn create(&self, name: &str) -> io::Result<Self::File> {
        Ok(Cold { inner: self.inner.create(name)?, device: Arc::clone(&self.device) })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.inner.sync_directory()
    }

    fn lock(&self, name: &str) -> io::Result<Self::Lock> {
        self.inner.lock(name)
    }

    fn unique_number(&self) -> u64 {
        self.inner.unique_number()
    }
}

impl<F: DiskFile> DiskFile for Cold<F> {
    fn prefetch(&self, offset: u64, length: u64) {
        let mut device = self.device.lock().unwrap();
        device.in_flight.insert((offset, length));
        device.max_in_flight = device.max_in_flight.max(device.in_flight.len());
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let mut device = self.device.lock().unwrap();
        if !device.in_flight.remove(&(offset, bytes.len() as u64)) {
            device.waits += 1;
            std::thread::sleep(Duration::from_millis(1));
        }
        self.inner.read_at(bytes, offset)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.inner.size_bytes()
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.inner.write_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }
}
