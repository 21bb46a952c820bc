//! Checks what the chart renders from its values, and which values it rejects.

use std::path::Path;
use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::workspace::{self, source_path, succeed};
use yaml_rust2::{Yaml, YamlLoader};

use self::Expected::{Lacks, Rejects, Renders};
use crate::dist::{extract, output_of, temporary_directory};

const CHART: &str = "packaging/chart";

/// The releases that have a chart, oldest first.
const RELEASES: [&str; 4] = ["182acb7d", "07a055ed", "231a0418", "aff31de1"];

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
    (&["production=true"], Renders("- --production")),
    (&["production=null"], Lacks("--production")),
    (&["production=no"], Rejects("boolean")),
    (&["extraArgs={--production}"], Renders("- \"--production\"")),
    // Unlike a list, a map is merged from several files of values.
    (&["production=true,extraArgs.keep=--keep-time=1h"], Renders("--keep-time=1h")),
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

pub(super) fn check() -> Result<(), Failure> {
    let all = ["tls.enabled=true,podMonitor.enabled=true", S3, S3_SECRET, MIRROR].join(",");
    let mut lint = Command::new("helm");
    succeed(lint.args(["lint", "--strict", "--set", &all]).arg(source_path(CHART)))?;

    for (values, expected) in CASES {
        let values = values.join(",");
        let result = output_of(template(&source_path(CHART)).args(["--set", &values]));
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
    println!("the chart renders or rejects {} sets of values as expected", CASES.len());

    check_released_values()
}

/// The values file of each release must render the same nodes as with the last release's chart.
fn check_released_values() -> Result<(), Failure> {
    let work = temporary_directory()?;
    let chart_of = |release: &str| work.path().join(release).join(CHART);
    for release in RELEASES {
        let archive = work.path().join("chart.tar");
        let mut git = Command::new("git");
        git.current_dir(workspace::root()).args(["archive", "--output"]).arg(&archive);
        succeed(git.args([release, CHART]))?;
        extract(&archive, &work.path().join(release))?;
    }

    let [.., last] = RELEASES;
    for release in RELEASES {
        let values = chart_of(release).join("values.yaml");
        for tls in ["tls.enabled=false", "tls.enabled=true"] {
            if nodes(&source_path(CHART), &values, tls)? != nodes(&chart_of(last), &values, tls)? {
                return Err(Failure::new(format!("the values of {release} render other nodes")));
            }
        }
    }
    println!("the values files of {} releases render the same nodes as before", RELEASES.len());
    Ok(())
}

/// Returns the specification of the nodes' pods and volumes, apart from the version.
fn nodes(chart: &Path, values_file: &Path, values: &str) -> Result<[Yaml; 2], Failure> {
    let mut helm = template(chart);
    helm.arg("--values").arg(values_file).args(["--set", values, "--set", "image.tag=same"]);
    let rendered = output_of(helm.args(["--show-only", "templates/statefulset.yaml"]))?;

    let objects = YamlLoader::load_from_str(&rendered).context(|| "Helm's output".into())?;
    let spec = &objects.first().ok_or_else(|| Failure::new("Helm renders no nodes"))?["spec"];
    Ok([spec["template"]["spec"].clone(), spec["volumeClaimTemplates"].clone()])
}

fn template(chart: &Path) -> Command {
    let mut helm = Command::new("helm");
    helm.args(["template", "kv", "--namespace", "storage"]).arg(chart);
    helm
}
