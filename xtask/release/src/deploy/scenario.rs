//! The disruptions that the pods must survive.
//!
//! Pods are only stopped and started, always with the same command line.
//! The only repairs are the removal of a member when two have lost their volumes, and a restore.

use std::fs;
use std::time::Instant;

use rustix::process::Signal;
use xtask::failure::{Context, Failure};

use super::site::{MEMORY_MIB, Pod, Probe, Site};

/// Starts the image in the two ways in which etcd's is started: with its own command, and with a
/// command line that finds `etcd` in the path.
pub(super) fn as_etcd(site: &mut Site) -> Result<(), Failure> {
    let words = |line: &str| line.split(' ').map(str::to_owned).collect();
    let check = if site.has("etcdctl") { "etcdctl endpoint health" } else { "kv-cli status" };
    let mut pod = Pod {
        name: "etcd".into(),
        volume: "/var/lib/etcd".into(),
        readiness: Probe::Command(words(check)),
        ..Pod::default()
    };

    let mut run = Run::new(site);
    for command in [Vec::new(), words("etcd --data-dir=/var/lib/etcd/default.etcd")] {
        pod.command = command;
        run.start(&pod)?;
        run.write(&pod)?;
        run.verify(&[pod.clone()])?;
        run.site.stop(&pod, Signal::TERM)?;
    }
    println!("the image serves with its own command and with 'etcd FLAGS', and passes '{check}'");

    exceed_memory(&mut run, &pod)
}

/// The node must notice the limit of its container, and store more than fits into it.
fn exceed_memory(run: &mut Run<'_>, pod: &Pod) -> Result<(), Failure> {
    run.start(pod)?;
    let settings = run.site.wait("the settings", |site| site.exec(pod, "kv-cli config list"))?;
    if !settings.contains(&format!("cache-size\t{}MiB", MEMORY_MIB / 64)) {
        return Err(Failure::new(format!("the node ignores the memory limit:\n{settings}")));
    }

    let stored_mib = MEMORY_MIB * 5 / 4;
    let keys = stored_mib * 16;
    let fill = format!(
        "kv-cli --timeout 60s bench --connections 4 --in-flight 4 --value-size 64KiB \
         --distribution sequential --keep-keys --keys {keys} --total {keys}"
    );
    run.site.exec(pod, &fill)?;

    run.site.stop(pod, Signal::KILL)?;
    run.start(pod)?;
    let listed = run.site.wait("the restart", |site| site.exec(pod, "kv-cli list bench/"))?;
    if listed.lines().count() as u64 != keys {
        return Err(run.site.failure("keys are missing after the restart"));
    }
    println!("with {MEMORY_MIB} MiB of memory, it stores {stored_mib} MiB and restarts with them");

    run.site.stop(pod, Signal::TERM)
}

/// Disrupts the Compose file's pods. Their health check must then work without credentials, and
/// still depend on a quorum.
pub(super) fn compose(site: &mut Site, pods: &[Pod]) -> Result<(), Failure> {
    let mut run = Run { confirms_losses: true, ..Run::new(site) };
    disrupt_and_grow(&mut run, pods, pods.len())?;

    run.site.exec(&pods[0], "kv-cli user add root --no-password")?;
    run.site.exec(&pods[0], "kv-cli auth enable")?;
    for pod in pods {
        run.site.wait("the health check with users", |site| site.probe(pod, &pod.readiness))?;
    }

    run.kill_all(&pods[1..])?;
    run.site.wait("a failing health check", |site| {
        let outcome = site.probe(&pods[0], &pods[0].readiness);
        outcome.err().ok_or_else(|| Failure::new("it passes without a quorum"))
    })?;
    println!("the health check passes with users, and fails without a quorum");
    Ok(())
}

/// Disrupts the chart's pods while `archiver` follows them, and then restores a backup with the pod
/// `restore`.
pub(super) fn chart(
    site: &mut Site,
    pods: &[Pod],
    archiver: &Pod,
    mut restore: Pod,
) -> Result<(), Failure> {
    // The other pods take a new address at each start, but never reach this one.
    site.start(archiver, 200)?;
    let mut run = Run::new(site);
    disrupt_and_grow(&mut run, pods, 3)?;

    // Every write has created a revision.
    let revision = run.keys;
    let dir = &archiver.volume;
    for line in [
        format!("kv-backup restore --revision {revision} --output {dir}/restored"),
        format!("kv-backup verify --work-dir {dir}"),
    ] {
        run.site.wait("the archive", |site| site.exec(archiver, &line))?;
    }
    run.site.stop(archiver, Signal::TERM)?;
    println!("the archiver has followed all of that, and its archive restores revision {revision}");

    run.step("all volumes are replaced by a backup", pods, |run| {
        let source = &pods[1];
        run.site.exec(source, &format!("kv-cli snapshot save {}/backup", source.volume))?;
        let backup = fs::read(run.site.volume(source).join("backup"));
        restore.files.push(("/backup/snapshot".into(), backup.context(|| "the backup".into())?));

        // `verify` would find this key if any of the old data remained.
        run.site.exec(source, "kv-cli put key/after-the-backup lost")?;

        for pod in pods {
            run.site.stop(pod, Signal::TERM)?;
            run.site.empty_volume(pod)?;
        }

        run.address += 1;
        run.site.complete(&restore, run.address)?;

        // The restored pod starts last, so the empty ones have the chance to bootstrap a cluster.
        pods.iter().rev().try_for_each(|pod| run.start(pod))
    })
}

/// Bootstraps a cluster from the first `initial_size` pods and disrupts it. Then adds the other
/// pods, and disrupts the larger cluster.
fn disrupt_and_grow(run: &mut Run<'_>, all: &[Pod], initial_size: usize) -> Result<(), Failure> {
    let (pods, further) = all.split_at(initial_size);
    run.step("the pods found a cluster", pods, |run| run.start_all(pods))?;

    for (is_emptied, signal) in [(false, Signal::TERM), (true, Signal::KILL)] {
        for (at, pod) in pods.iter().enumerate() {
            let volume = if is_emptied { " and an empty volume" } else { "" };
            run.step(&format!("{} returns with a new address{volume}", pod.name), pods, |run| {
                run.site.stop(pod, signal)?;
                if is_emptied {
                    run.site.empty_volume(pod)?;
                }
                // This needs the vote of the pod that returned last.
                run.write(&pods[(at + 1) % initial_size])?;
                run.start(pod)?;
                if is_emptied { run.confirm_loss(pod) } else { Ok(()) }
            })?;
        }
    }

    run.step("all return with new addresses", pods, |run| {
        run.kill_all(pods)?;
        run.start_all(pods)
    })?;

    run.step("all return with each other's addresses", pods, |run| {
        run.kill_all(pods)?;
        run.address -= u8::try_from(initial_size).unwrap_or(0);
        pods.iter().cycle().skip(1).take(initial_size).try_for_each(|pod| run.start(pod))
    })?;

    run.step("the first pod returns empty, and before the others", pods, |run| {
        emptied_first(run, pods)
    })?;

    let Some(last) = further.last() else { return Ok(()) };
    run.step("further pods join", all, |run| run.start_all(further))?;

    for pod in [last, &pods[0]] {
        run.step(&format!("{} returns to them with an empty volume", pod.name), all, |run| {
            run.site.stop(pod, Signal::KILL)?;
            run.site.empty_volume(pod)?;
            run.start(pod)
        })?;
    }

    run.step("two lose their volumes, and one of their members is removed", all, |run| {
        run.kill_all(&pods[..2])?;
        pods[..2].iter().try_for_each(|pod| run.site.empty_volume(pod))?;
        run.site.wait("the removal", |site| site.exec(last, "kv-cli member remove 1"))?;
        run.start_all(&pods[..2])
    })?;

    run.step("all of them return with new addresses", all, |run| {
        run.kill_all(all)?;
        run.start_all(all)
    })
}

/// The first pod loses a write that only it and the second one have. It must neither bootstrap a
/// second cluster, nor form a majority with the third pod, which lacks that write.
fn emptied_first(run: &mut Run<'_>, pods: &[Pod]) -> Result<(), Failure> {
    let [first, second, third] = pods else { return Err(Failure::new("expected three pods")) };

    run.site.stop(third, Signal::KILL)?;
    run.write(first)?;
    run.kill_all(pods)?;
    run.site.empty_volume(first)?;

    let waits = |site: &Site| site.log_text(&first.name).matches("is waiting to rejoin").count();
    let waits_before = waits(run.site);
    let rejects_writes = |site: &Site, pod| match site.exec(pod, "kv-cli --timeout 5s put no no") {
        Ok(_) => Err(site.failure("a write has succeeded without the data of a majority")),
        Err(_) => Ok(()),
    };

    run.start(first)?;
    run.site.wait("a probe without a quorum", |site| site.probe(first, &first.liveness))?;
    rejects_writes(run.site, first)?;

    run.start(third)?;
    run.confirm_loss(first)?;
    run.site.wait("detecting the empty volume", |site| {
        if waits(site) > waits_before { Ok(()) } else { Err(Failure::new("it does not wait")) }
    })?;
    rejects_writes(run.site, third)?;

    run.start(second)
}

/// A scenario in progress.
struct Run<'a> {
    site: &'a mut Site,
    /// The number of acknowledged writes.
    keys: usize,
    /// The last byte of the IP address that was assigned most recently.
    address: u8,
    /// The pods have `--production`, so an emptied one waits for the operator.
    confirms_losses: bool,
}

impl<'a> Run<'a> {
    fn new(site: &'a mut Site) -> Self {
        Self { site, keys: 0, address: 0, confirms_losses: false }
    }

    /// Lets an emptied pod rejoin. The command fails until the pod has learned that it is a member.
    fn confirm_loss(&mut self, pod: &Pod) -> Result<(), Failure> {
        if !self.confirms_losses {
            return Ok(());
        }

        let command = format!("kv-server resolve {} --rejoin", pod.volume);
        self.site.wait("the confirmation", |site| site.exec(pod, &command)).map(drop)
    }

    /// Causes a disruption, and checks that `pods` recover from it.
    fn step(
        &mut self,
        what: &str,
        pods: &[Pod],
        disrupt: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        disrupt(self)?;
        self.write(&pods[0])?;
        self.verify(pods)?;

        println!("{:>5.1} s  {what}", began.elapsed().as_secs_f64());
        Ok(())
    }

    fn start(&mut self, pod: &Pod) -> Result<(), Failure> {
        self.address += 1;
        self.site.start(pod, self.address)
    }

    fn start_all(&mut self, pods: &[Pod]) -> Result<(), Failure> {
        pods.iter().try_for_each(|pod| self.start(pod))
    }

    fn kill_all(&mut self, pods: &[Pod]) -> Result<(), Failure> {
        pods.iter().try_for_each(|pod| self.site.stop(pod, Signal::KILL))
    }

    fn write(&mut self, pod: &Pod) -> Result<(), Failure> {
        let put = format!("kv-cli put key/{} written", self.keys);
        self.site.wait("a write", |site| site.exec(pod, &put))?;
        self.keys += 1;
        Ok(())
    }

    /// Waits until every pod is ready, has every write in its own state, and lists only the pods
    /// as voters.
    fn verify(&mut self, pods: &[Pod]) -> Result<(), Failure> {
        let expect = |text: String, word, count| {
            let is_right = text.lines().count() == count && text.matches(word).count() == count;
            if is_right { Ok(()) } else { Err(Failure::new(format!("not {count} lines: {text}"))) }
        };

        for pod in pods {
            self.site.wait(&format!("the recovery of {}", pod.name), |site| {
                site.probe(pod, &pod.readiness)?;
                let keys = site.exec(pod, "kv-cli list --consistency stale --keys-only")?;
                expect(keys, "key/", self.keys)?;
                expect(site.exec(pod, "kv-cli member list")?, "voter", pods.len())
            })?;
        }
        Ok(())
    }
}
