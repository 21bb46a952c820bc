//! Lets Docker Compose and Helm render their files, and reads the [`Pod`]s from the result.

use std::fs;
use std::process::Command;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use xtask::failure::{Context, Failure};
use xtask::workspace::{source_path, succeed};
use yaml_rust2::{Yaml, YamlLoader};

use super::site::{Pod, Probe};
use crate::dist::{VERSION, output_of};

const NAMESPACE: &str = "storage";

/// The chart's value `tls.enabled`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Plaintext,
    Tls,
}

/// What `helm template` does with a set of values.
#[derive(PartialEq, Eq)]
enum Templating {
    Renders,
    Fails,
}

/// Returns a pod for each service of the Compose file.
pub(super) fn compose() -> Result<Vec<Pod>, Failure> {
    let render = |command: &mut Command| {
        let command = command.env_remove("QUORATE_IMAGE").arg("--file");
        output_of(command.arg(source_path("packaging/compose.yaml")).arg("config"))
    };
    let rendered = render(&mut Command::new("docker-compose"))
        .or_else(|_| render(Command::new("docker").arg("compose")))?;
    let documents = YamlLoader::load_from_str(&rendered).context(|| "Compose's output".into())?;

    let pod = |(name, service): (String, &Yaml)| {
        check_image(service)?;
        let variables = entries(&service["environment"]);
        let check = items(&service["healthcheck"]["test"]).skip(1).map(text).collect();
        Ok(Pod {
            host: name.clone(),
            name,
            command: items(&service["command"]).map(text).collect(),
            variables: variables.map(|(name, value)| (name, text(value))).collect(),
            volume: text(&service["volumes"][0]["target"]),
            readiness: Probe::Command(check),
            ..Pod::default()
        })
    };
    documents.iter().flat_map(|it| entries(&it["services"])).map(pod).collect()
}

/// Returns the pods of the nodes, and that of the archiver, which writes to a directory.
pub(super) fn chart(transport: Transport, replicas: usize) -> Result<(Vec<Pod>, Pod), Failure> {
    let has_tls = transport == Transport::Tls;
    let values = format!(
        "tls.enabled={has_tls},replicas={replicas},podMonitor.enabled=true,backup.enabled=true,\
         backup.url=/backup/kv,backup.existingClaim=backups,backup.keep=7d"
    );
    succeed(&mut helm(&["lint", "--strict"], &values))?;
    let objects = template(&values)?;

    let set = find(&objects, "StatefulSet", None)?;
    let service = &set["spec"]["serviceName"];
    let spec = &set["spec"]["template"]["spec"];

    // The site starts and publishes pods that are not ready. Kubernetes does so only on request.
    let service_spec = &find(&objects, "Service", Some(service))?["spec"];
    let publishes_unready = service_spec["publishNotReadyAddresses"].as_bool() == Some(true);
    let starts_in_parallel = text(&set["spec"]["podManagementPolicy"]) == "Parallel";
    if !publishes_unready || !starts_in_parallel {
        return Err(Failure::new("the pods of the chart would wait for each other"));
    }

    let container = &spec["containers"][0];
    check_image(container)?;
    let (volume, files) = mounts(&objects, spec)?;

    let probe = |kind: &str| {
        let request = &container[kind]["httpGet"];
        let port = items(&container["ports"]).find(|port| port["name"] == request["port"]);
        let port = port.and_then(|port| number(&port["containerPort"]));
        Probe::Http { port: port.unwrap_or(0), path: text(&request["path"]) }
    };

    let pod = |ordinal: usize| {
        let name = format!("{}-{ordinal}", text(&set["metadata"]["name"]));
        let expand = |value: &Yaml| text(value).replace("$(POD_NAME)", &name);
        let words = items(&container["command"]).chain(items(&container["args"]));
        let variables = items(&container["env"]).filter(|it| it["valueFrom"].is_badvalue());
        Pod {
            host: format!("{name}.{}.{NAMESPACE}.svc.cluster.local", text(service)),
            command: words.map(expand).collect(),
            variables: variables.map(|it| (text(&it["name"]), expand(&it["value"]))).collect(),
            user: number(&spec["securityContext"]["runAsUser"]).unwrap_or(0),
            volume: volume.clone(),
            files: files.clone(),
            liveness: probe("livenessProbe"),
            readiness: probe("readinessProbe"),
            name,
            ..Pod::default()
        }
    };

    Ok(((0..replicas).map(pod).collect(), archiver(&objects)?))
}

fn archiver(objects: &[Yaml]) -> Result<Pod, Failure> {
    let deployment = find(objects, "Deployment", None)?;
    let template = &deployment["spec"]["template"];

    // No other object may select the archiver's pod. A service would send clients to the pod, and
    // the disruption budget would count the pod as a node.
    for object in objects.iter().filter(|it| *it != deployment) {
        let selector = &object["spec"]["selector"];
        let has_label =
            |(name, value): (String, &Yaml)| template["metadata"]["labels"][&*name] == *value;
        let selects = |labels: &Yaml| labels.is_hash() && entries(labels).all(has_label);
        if selects(selector) || selects(&selector["matchLabels"]) {
            let kind = text(&object["kind"]);
            return Err(Failure::new(format!("a {kind} of the chart selects the archiver's pod")));
        }
    }

    let name = text(&deployment["metadata"]["name"]);
    let spec = &template["spec"];
    let container = &spec["containers"][0];
    check_image(container)?;
    let (volume, files) = mounts(objects, spec)?;

    let variable = |it: &Yaml| (text(&it["name"]), text(&it["value"]));
    Ok(Pod {
        host: name.clone(),
        name,
        command: items(&container["command"]).chain(items(&container["args"])).map(text).collect(),
        variables: items(&container["env"]).map(variable).collect(),
        user: number(&spec["securityContext"]["runAsUser"]).unwrap_or(0),
        volume,
        files,
        ..Pod::default()
    })
}

/// Checks that the archiver is optional, that S3 can be configured, and that values with which it
/// would lose its backups or could not start are rejected.
pub(super) fn check_backup_values() -> Result<(), Failure> {
    use Templating::{Fails, Renders};

    // `null` is what `helm upgrade --reuse-values` makes of a release without these values.
    for values in ["backup.enabled=false", "backup=null"] {
        if find(&template(values)?, "Deployment", None).is_ok() {
            return Err(Failure::new(format!("the chart has an archiver with {values}")));
        }
    }

    let s3 = "backup.url=s3://bucket/kv";
    let secret = "backup.s3Secret=keys";
    let role = "backup.instanceCredentials=true";
    let claim = "backup.existingClaim=backups";
    let own_tls = "tls.enabled=true,tls.serverSecret=server";

    for (values, expected_outcome, expected) in [
        (&[s3, secret][..], Renders, "secretRef"),
        (&[s3, secret, "backup.s3CaSecret=ca"], Renders, "SSL_CERT_FILE"),
        (&[s3, secret, "backup.passwordSecret=root"], Renders, "KV_PASSWORD"),
        (&[s3, secret, own_tls, "backup.clientSecret=own"], Renders, "secretName: \"own\""),
        (&[s3, role], Renders, "KV_BACKUP_INSTANCE_CREDENTIALS"),
        (&[secret], Fails, "backup.url must be"),
        (&["backup.url=/elsewhere", claim], Fails, "backup.url must be"),
        (&["backup.url=/backup"], Fails, "set backup.existingClaim"),
        (&[s3, secret, claim], Fails, "backup.existingClaim is only"),
        (&[s3], Fails, "either backup.s3Secret or"),
        (&[s3, secret, role], Fails, "either backup.s3Secret or"),
        (&[s3, secret, own_tls], Fails, "set backup.clientSecret"),
        (&[s3, secret, "backup.recipient=AGE-SECRET-KEY-1"], Fails, "public keys"),
    ] {
        let values = format!("backup.enabled=true,{}", values.join(","));
        let result = output_of(&mut helm(&["template", "kv"], &values));

        let outcome = if result.is_ok() { Renders } else { Fails };
        let output = result.unwrap_or_else(|failure| failure.to_string());
        if outcome != expected_outcome || !output.contains(expected) {
            return Err(Failure::new(format!("expected '{expected}' with {values}: {output}")));
        }
    }
    Ok(())
}

/// Checks that pods are updated automatically unless the operator asks otherwise.
pub(super) fn check_update_strategy() -> Result<(), Failure> {
    // `null` is what `helm upgrade --reuse-values` makes of a release without this value.
    for (value, expected) in [("null", ""), ("RollingUpdate", ""), ("OnDelete", "OnDelete")] {
        let objects = template(&format!("updateStrategy={value}"))?;
        let set = find(&objects, "StatefulSet", None)?;
        let rendered = text(&set["spec"]["updateStrategy"]["type"]);
        if rendered != expected {
            return Err(Failure::new(format!("updateStrategy={value} renders '{rendered}'")));
        }
    }

    if template("updateStrategy=ondelete").is_ok() {
        return Err(Failure::new("the chart accepts a misspelt updateStrategy"));
    }
    Ok(())
}

fn helm(arguments: &[&str], values: &str) -> Command {
    let mut helm = Command::new("helm");
    helm.args(arguments).arg(source_path("packaging/chart"));
    helm.args(["--namespace", NAMESPACE, "--set", values]);
    helm
}

/// Returns the Kubernetes objects that the chart renders with these values.
fn template(values: &str) -> Result<Vec<Yaml>, Failure> {
    let rendered = output_of(&mut helm(&["template", "kv"], values))?;
    YamlLoader::load_from_str(&rendered).context(|| "Helm's output".into())
}

fn find<'a>(objects: &'a [Yaml], kind: &str, name: Option<&Yaml>) -> Result<&'a Yaml, Failure> {
    let is_named = |it: &Yaml| name.is_none_or(|name| it["metadata"]["name"] == *name);
    let found = objects.iter().find(|it| text(&it["kind"]) == kind && is_named(it));
    found.ok_or_else(|| Failure::new(format!("the chart has no {kind} {name:?}")))
}

/// The paths and contents of a pod's secrets.
type Files = Vec<(String, Vec<u8>)>;

/// Returns where a pod mounts its persistent volume, and the files of its secrets.
fn mounts(objects: &[Yaml], spec: &Yaml) -> Result<(String, Files), Failure> {
    let mut volume = String::new();
    let mut files = Vec::new();

    for mount in items(&spec["containers"][0]["volumeMounts"]) {
        let dir = text(&mount["mountPath"]);
        let source = items(&spec["volumes"]).find(|it| it["name"] == mount["name"]);
        let Some(source) = source.filter(|it| it["secret"].is_hash()) else {
            volume = dir;
            continue;
        };

        let secret = find(objects, "Secret", Some(&source["secret"]["secretName"]))?;
        for (name, contents) in entries(&secret["data"]) {
            let contents = BASE64_STANDARD.decode(text(contents)).context(|| name.clone())?;
            files.push((format!("{dir}/{name}"), contents));
        }
    }
    Ok((volume, files))
}

/// Returns the pod of `restore.yaml`, which works on the volume of the first pod of the chart.
pub(super) fn restore() -> Result<Pod, Failure> {
    let file = source_path("packaging/restore.yaml");
    let cannot_read = || format!("cannot read {}", file.display());
    let yaml = fs::read_to_string(&file).context(cannot_read)?;
    let objects = YamlLoader::load_from_str(&yaml).context(cannot_read)?;
    let spec = &objects[1]["spec"];

    let container = &spec["containers"][0];
    check_image(container)?;
    let claim = text(&spec["volumes"][0]["persistentVolumeClaim"]["claimName"]);
    Ok(Pod {
        name: claim.trim_start_matches("data-").to_owned(),
        command: items(&container["command"]).map(text).collect(),
        user: number(&spec["securityContext"]["runAsUser"]).unwrap_or(0),
        volume: text(&container["volumeMounts"][0]["mountPath"]),
        ..Pod::default()
    })
}

fn check_image(container: &Yaml) -> Result<(), Failure> {
    let image = text(&container["image"]);
    if image == format!("quorate:{VERSION}") {
        return Ok(());
    }
    Err(Failure::new(format!("the image {image} is not that of 'cargo xtask dist'")))
}

fn text(value: &Yaml) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn number<T: TryFrom<i64>>(value: &Yaml) -> Option<T> {
    value.as_i64()?.try_into().ok()
}

fn items(list: &Yaml) -> impl Iterator<Item = &Yaml> {
    list.as_vec().into_iter().flatten()
}

fn entries(map: &Yaml) -> impl Iterator<Item = (String, &Yaml)> {
    map.as_hash().into_iter().flatten().map(|(name, value)| (text(name), value))
}
