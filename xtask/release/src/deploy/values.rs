//! Checks what the chart renders from its values, and which values it rejects.

use std::path::Path;
use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::releases::LATEST;
use xtask::workspace::{self, source_path, succeed};
use yaml_rust2::{Yaml, YamlLoader};

use self::Expected::{Lacks, Rejects, Renders};
use crate::dist::{extract, output_of, temporary_directory};

const CHART: &str = "packaging/chart";

const BACKUP: &str = "backup.enabled=true";
const S3: &str = "backup.enabled=true,backup.url=s3://bucket/kv";
const S3_SECRET: &str = "backup.s3Secret=keys";
const S3_ROLE: &str = "backup.instanceCredentials=true";
const CLAIM: &str = "backup.existingClaim=backups";
const MIRROR: &str = "mirror.enabled=true,mirror.source=http://etcd:2379";
const OWN_TLS: &str = "tls.enabled=true,tls.serverSecret=server";

/// What `helm template` does with a set of values, and a part of its output.
#[derive(Clone, Copy, Debug)]
enum Expected {
    Renders(&'static str),
    Lacks(&'static str),
    Rejects(&'static str),
}

/// `null` is what `helm upgrade --reuse-values` makes of a release without that value.
const CASES: &[(&[&str], Expected)] = &[
    // Like Argo CD, `helm template` sees no cluster, and renders an installation each time.
    (&["tls.enabled=null"], Rejects("set tls.enabled")),
    (&["tls.enabled=no"], Rejects("boolean")),
    (&["tls.enabled=false"], Renders("KV_INSECURE")),
    (&["tls.enabled=true"], Lacks("KV_INSECURE")),
    (&["tls.enabled=true"], Renders("immutable: true")),
    (&["tls.enabled=true"], Lacks("kind: Job")),
    (&["tls.enabled=true"], Lacks("helm.sh/hook")),
    (&["image.tag=20270108"], Renders("quorate:20270108\"")),
    (&["image.tag=0"], Renders("quorate:0\"")),
    // The kubelet probes a pod at an address of either family.
    (&["tls.enabled=false"], Renders("--metrics-bind=[::]:2381")),
    (&["image.pullSecrets={registry}"], Renders("- name: \"registry\"")),
    (&["image.pullSecrets[0].name=registry"], Renders("- name: \"registry\"")),
    // Unlike a list, a map is merged from several files of values.
    (&["extraArgs.keep=--keep-time=1h"], Renders("--keep-time=1h")),
    (&["updateStrategy=null"], Lacks("updateStrategy")),
    (&["updateStrategy=OnDelete"], Renders("type: OnDelete")),
    (&["updateStrategy=ondelete"], Rejects("RollingUpdate or OnDelete")),
    // Misspelled keys, and those of a parent chart.
    (&["tls.enable=true"], Rejects("enable")),
    (&["backup.recipients=age1abc"], Rejects("recipients")),
    (&["mirror.passwordsecret=etcd"], Rejects("passwordsecret")),
    (&["storage.class=fast"], Rejects("class")),
    (&["global.registry=here,enabled=true,other.key=1"], Renders("StatefulSet")),
    // The archiver.
    (&["backup=null,mirror=null"], Lacks("Deployment")),
    (&[S3, S3_SECRET], Renders("secretRef")),
    (&[S3, S3_SECRET, "backup.s3CaSecret=ca"], Renders("SSL_CERT_FILE")),
    (&[S3, S3_SECRET, "backup.passwordSecret=root"], Renders("KV_PASSWORD")),
    (&[S3, S3_SECRET, OWN_TLS, "backup.clientSecret=own"], Renders("secretName: \"own\"")),
    (&[S3, S3_SECRET, "backup.plaintext=true"], Renders("KV_BACKUP_PLAINTEXT")),
    (&[S3, S3_SECRET, "backup.plaintext=true,backup.recipient=age1abc"], Rejects("contradicts")),
    (&[S3, S3_ROLE], Renders("KV_BACKUP_INSTANCE_CREDENTIALS")),
    (&[BACKUP, S3_SECRET], Rejects("backup.url must be")),
    (&[BACKUP, "backup.url=/elsewhere", CLAIM], Rejects("backup.url must be")),
    (&[BACKUP, "backup.url=/backup"], Rejects("set backup.existingClaim")),
    (&[S3, S3_SECRET, CLAIM], Rejects("backup.existingClaim is only")),
    (&[S3], Rejects("either backup.s3Secret or")),
    (&[S3, S3_SECRET, S3_ROLE], Rejects("either backup.s3Secret or")),
    (&[S3, S3_SECRET, OWN_TLS], Rejects("set backup.clientSecret")),
    (&[S3, S3_SECRET, "backup.recipient=AGE-SECRET-KEY-1"], Rejects("public keys")),
    // The mirror.
    (&[MIRROR], Lacks("KV_USER")),
    (&[MIRROR, "mirror.caSecret=ca"], Renders("KV_MIGRATE_ETCD_CACERT")),
    (&[MIRROR, "mirror.certificateSecret=root"], Renders("KV_MIGRATE_ETCD_KEY")),
    (&[MIRROR, OWN_TLS], Rejects("set mirror.clientSecret")),
    (&["mirror.enabled=true"], Rejects("mirror.source must be")),
];

/// In a file of values, and after `--reuse-values`, every number is a float.
const FLOAT_CASES: &[(&str, Expected)] = &[
    ("image.tag=20270108", Renders("quorate:20270108\"")),
    // These have lost digits.
    ("image.tag=1.10", Rejects("string")),
    ("image.tag=20270108123456789", Rejects("tag")),
];

pub(super) fn check() -> Result<(), Failure> {
    let all = ["tls.enabled=true,podMonitor.enabled=true", S3, S3_SECRET, MIRROR].join(",");
    let mut lint = Command::new("helm");
    succeed(lint.args(["lint", "--strict", "--set", &all]).arg(source_path(CHART)))?;

    let cases = CASES.iter().map(|(values, expected)| ("--set", values.join(","), expected));
    let floats =
        FLOAT_CASES.iter().map(|(it, expected)| ("--set-json", (*it).to_owned(), expected));
    for (flag, values, expected) in cases.chain(floats) {
        let mut helm = template(&source_path(CHART));
        let result = output_of(helm.args(["--set", "tls.enabled=false", flag, &values]));
        let is_right = match (&result, *expected) {
            (Ok(output), Renders(part)) => output.contains(part),
            (Ok(output), Lacks(part)) => !output.contains(part),
            (Err(failure), Rejects(part)) => failure.to_string().contains(part),
            _ => false,
        };
        if !is_right {
            return Err(Failure::new(format!("expected {expected:?} with {values}: {result:?}")));
        }
    }
    let count = CASES.len() + FLOAT_CASES.len();
    println!("the chart renders or rejects {count} sets of values as expected");

    check_released_values()
}

/// `helm upgrade --reuse-values` passes on the whole values file of the latest release. Kubernetes
/// must accept the StatefulSet that results from it.
fn check_released_values() -> Result<(), Failure> {
    let work = temporary_directory()?;
    let archive = work.path().join("chart.tar");
    let mut git = Command::new("git");
    git.current_dir(workspace::root()).args(["archive", "--output"]).arg(&archive);
    succeed(git.args([LATEST, CHART]))?;
    extract(&archive, work.path())?;

    let released = work.path().join(CHART);
    let file = released.join("values.yaml");
    for values in ["tls.enabled=false", "tls.enabled=true,production=true"] {
        let before = immutable_fields(&released, &file, values)?;
        if immutable_fields(&source_path(CHART), &file, values)? != before {
            return Err(Failure::new(format!("an upgrade with {values} changes {before:?}")));
        }
    }
    println!("the values of the latest release change no immutable field of its StatefulSet");
    Ok(())
}

fn immutable_fields(chart: &Path, values_file: &Path, values: &str) -> Result<[Yaml; 4], Failure> {
    let mut helm = template(chart);
    helm.arg("--values").arg(values_file).args(["--set", values]);
    let rendered = output_of(helm.args(["--show-only", "templates/statefulset.yaml"]))?;

    let objects = YamlLoader::load_from_str(&rendered).context(|| "Helm's output".into())?;
    let spec = &objects.first().ok_or_else(|| Failure::new("Helm renders no nodes"))?["spec"];
    let fields = ["serviceName", "podManagementPolicy", "selector", "volumeClaimTemplates"];
    Ok(fields.map(|field| spec[field].clone()))
}

fn template(chart: &Path) -> Command {
    let mut helm = Command::new("helm");
    helm.args(["template", "kv", "--namespace", "storage"]).arg(chart);
    helm
}
