//! The disruptions that the pods must survive.
//!
//! Pods are only stopped and started, always with the same command line. The only repair is the
//! confirmation of a lost volume.

use std::time::Instant;

use rustix::process::Signal;
use xtask::failure::Failure;

use super::site::{MEMORY_MIB, Pod, Site};

/// Starts the image in the two ways in which etcd's is started: with its own command, and with a
/// command line that finds `etcd` in the path.
pub(super) fn as_etcd(site: &mut Site) -> Result<(), Failure> {
    let words = |line: &str| line.split(' ').map(str::to_owned).collect();
    let check = if site.has("etcdctl") { "etcdctl endpoint health" } else { "kv-cli status" };
    let mut pod = Pod {
        name: "etcd".into(),
        volume: "/var/lib/etcd".into(),
        health_check: words(check),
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
    let mut run = Run::new(site);
    disrupt(&mut run, pods)?;

    run.site.exec(&pods[0], "kv-cli user add root --no-password")?;
    run.site.exec(&pods[0], "kv-cli auth enable")?;
    for pod in pods {
        run.site.wait("the health check with users", |site| site.check_health(pod))?;
    }

    run.kill_all(&pods[1..])?;
    run.site.wait("a failing health check", |site| {
        let outcome = site.check_health(&pods[0]);
        outcome.err().ok_or_else(|| Failure::new("it passes without a quorum"))
    })?;
    println!("the health check passes with users, and fails without a quorum");

    lose_all_volumes(&mut run, pods)
}

/// Empty pods must wait while their records exist, and bootstrap after `down --volumes`.
fn lose_all_volumes(run: &mut Run<'_>, pods: &[Pod]) -> Result<(), Failure> {
    let remedies = |site: &Site| site.log_text(&pods[0].name).matches("--bootstrap").count();
    let empty_all = |run: &mut Run<'_>| {
        run.kill_all(pods)?;
        pods.iter().try_for_each(|pod| run.site.empty_volume(pod))
    };

    empty_all(run)?;
    let remedies_before = remedies(run.site);
    run.start_all(pods)?;
    run.site.wait("the remedy in the log", |site| {
        if remedies(site) > remedies_before { Ok(()) } else { Err(Failure::new("it has none")) }
    })?;
    if run.site.exec(&pods[0], "kv-cli --timeout 10s put no no").is_ok() {
        return Err(run.site.failure("the pods have bootstrapped an empty cluster"));
    }
    println!("pods that have lost all data wait");

    run.step("without their records, the pods found a new cluster", pods, |run| {
        empty_all(run)?;
        run.site.empty_shared_volume()?;
        run.keys = 0;
        run.start_all(pods)
    })
}

/// Bootstraps a cluster from three pods, and disrupts it.
fn disrupt(run: &mut Run<'_>, pods: &[Pod]) -> Result<(), Failure> {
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
                run.write(&pods[(at + 1) % pods.len()])?;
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
        run.address -= u8::try_from(pods.len()).unwrap_or(0);
        pods.iter().cycle().skip(1).take(pods.len()).try_for_each(|pod| run.start(pod))
    })?;

    run.step("the first pod returns empty, and before the others", pods, |run| {
        emptied_first(run, pods)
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
    run.site.wait("the start", |site| site.exec(first, "kv-cli --version"))?;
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
}

impl<'a> Run<'a> {
    fn new(site: &'a mut Site) -> Self {
        Self { site, keys: 0, address: 0 }
    }

    /// Lets an emptied pod rejoin. The command fails until the pod has learned that it is a member.
    fn confirm_loss(&mut self, pod: &Pod) -> Result<(), Failure> {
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
                site.check_health(pod)?;
                let keys = site.exec(pod, "kv-cli list --consistency stale --keys-only")?;
                expect(keys, "key/", self.keys)?;
                expect(site.exec(pod, "kv-cli member list")?, "voter", pods.len())
            })?;
        }
        Ok(())
    }
}
