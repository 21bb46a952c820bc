//! [`Harness`]: applies each kind of fault to each step of a procedure.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use kv_data_dir::names;
use raft_storage::Tree;

use super::disk::{Step, TestDisk};
use super::model::{Image, Model};
use super::{Checked, Outcome, Procedure, ensure};

pub(super) struct Harness<'a> {
    procedure: &'a dyn Procedure,
    initial: Model,
    /// The steps of a run without faults.
    steps: Vec<Step>,
    /// The images from which the procedure is known to resume.
    passed: BTreeSet<Image>,
}

impl<'a> Harness<'a> {
    pub(super) fn new(procedure: &'a dyn Procedure) -> Self {
        let scratch = TestDisk::new(&Model::default());
        procedure.set_up(&Tree::new(scratch.data_dir().path()));
        let initial = Model::of(&scratch.image());

        let steps = record(&initial, |dir| procedure.run(dir));
        Self { procedure, initial, steps, passed: BTreeSet::new() }
    }

    pub(super) fn assert_survives_faults(&mut self) {
        if let Err(error) = self.lose_power_at_each_step(&self.steps.clone()) {
            panic!("{error}");
        }
        self.crash_again_while_resuming();
        self.fill_disk_at_each_step();
    }

    /// Tests the test: for each of the `paths`, it must fail if one sync of that path is removed.
    pub(super) fn assert_catches_removed_sync_of(&mut self, paths: &[&str]) {
        for path in paths {
            let sync = format!("sync {path}");
            let is_caught = (0..self.steps.len()).rev().any(|index| {
                let mut steps = self.steps.clone();
                let removed = steps.remove(index);
                removed.description == sync && self.lose_power_at_each_step(&steps).is_err()
            });
            assert!(is_caught, "no check fails without a sync of {path}");
        }
    }

    fn lose_power_at_each_step(&mut self, steps: &[Step]) -> Checked {
        let mut model = self.initial.clone();
        for step in steps {
            model.apply(&step.operation);
            for image in model.after_power_loss() {
                self.resume_from(image)
                    .map_err(|error| format!("power loss after '{}': {error}", step.description))?;
            }
        }

        // The procedure has reported success, so its result must not need another attempt.
        for image in model.after_power_loss() {
            let disk = TestDisk::new(&Model::of(&image));
            let outcome = self.procedure.check(&disk.data_dir())?;
            ensure(outcome == Outcome::New, "a power loss undoes the finished procedure")?;
        }
        Ok(())
    }

    /// Kills the process at each step, which leaves its changes visible but not durable. Then loses
    /// power at each step of the next attempt.
    fn crash_again_while_resuming(&mut self) {
        let mut shapes: BTreeSet<u64> = self.passed.iter().map(shape).collect();
        let mut killed = self.initial.clone();

        for first in self.steps.clone() {
            killed.apply(&first.operation);

            let mut model = killed.clone();
            for second in record(&killed, |dir| self.procedure.resume(dir)) {
                model.apply(&second.operation);
                for image in model.after_power_loss() {
                    if shapes.insert(shape(&image))
                        && let Err(error) = self.resume_from(image)
                    {
                        panic!(
                            "kill after '{}', then power loss after '{}': {error}",
                            first.description, second.description
                        );
                    }
                }
            }
        }
    }

    fn fill_disk_at_each_step(&mut self) {
        for allocations in 0.. {
            let disk = TestDisk::new(&self.initial);
            let dir = disk.data_dir();
            disk.fill_after(allocations);

            let result = self.procedure.run(&dir);
            if !disk.was_full() {
                return result.unwrap();
            }
            if let Err(error) = result {
                let path = dir.path().to_str().unwrap();
                assert!(error.to_string().contains(path), "the error names no path: {error}");
            }

            // A supervisor restarts the node before anyone has freed space.
            let _ = self.procedure.resume(&dir);
            if let Err(error) = self.resume_from(disk.image()) {
                panic!("full disk after {allocations} allocations: {error}");
            }
        }
    }

    fn resume_from(&mut self, image: Image) -> Checked {
        if self.passed.contains(&image) {
            return Ok(());
        }

        let disk = TestDisk::new(&Model::of(&image));
        let dir = disk.data_dir();
        for name in dir.names().unwrap_or_default() {
            let is_known = names::role(&name).is_some() || name == super::fixtures::FOREIGN_FILE;
            assert!(is_known, "{name} is not in the table of names");
        }

        let checked = self.procedure.resume(&dir).and_then(|()| self.procedure.check(&dir));
        checked.map_err(|error| format!("{error}\nThe disk had {:?}", image.keys()))?;
        self.passed.insert(image);
        Ok(())
    }
}

/// Runs `action` on the files of `before`, and returns its steps.
fn record(before: &Model, action: impl FnOnce(&Tree) -> Checked) -> Vec<Step> {
    let disk = TestDisk::new(before);
    action(&disk.data_dir()).unwrap();
    let steps = disk.steps();

    let mut after = before.clone();
    for step in &steps {
        after.apply(&step.operation);
    }
    assert!(after.visible() == disk.image(), "a file was changed without the `Tree`");
    steps
}

/// Returns a hash that ignores the random ids in binary files and in the names of segments. Each
/// attempt draws new ids, so equivalent images would otherwise be checked many times.
fn shape(image: &Image) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (path, contents) in image {
        // An incomplete copy is removed unread, and two attempts leave many variants of it.
        if path.starts_with("data/before-rejoin.partial/") {
            continue;
        }

        let segment = path.strip_suffix(".seg").and_then(|stem| stem.rsplit_once('.'));
        segment.map_or(path.as_str(), |(prefix, _id)| prefix).hash(&mut hasher);

        let bytes = contents.as_deref().unwrap_or_default();
        bytes.len().hash(&mut hasher);
        if bytes.ends_with(b"\n") && bytes.is_ascii() {
            bytes.hash(&mut hasher);
        }
        for sector in bytes.chunks(512) {
            (sector == &[0; 512][..sector.len()]).hash(&mut hasher);
        }
    }
    hasher.finish()
}
