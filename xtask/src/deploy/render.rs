//! Lets Docker Compose and Helm render their files, and reads the [`Pod`]s from the result.

use std::fs;
use std::process::Command;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use yaml_rust2::{Yaml, YamlLoader};

use super::site::{Pod, Probe};
use crate::dist::{VERSION, output_of, source_path};
use crate::failure::{Context, Failure};
use crate::workspace::succeed;

const NAMESPACE: &str = "storage";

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

pub(super) fn chart(has_tls: bool, replicas: usize) -> Result<Vec<Pod>, Failure> {
    let helm = |arguments: &[&str]| {
        let values = format!("--set=tls.enabled={has_tls},replicas={replicas}");
        let mut helm = Command::new("helm");
        helm.args(arguments).arg(source_path("packaging/chart"));
        helm.args(["--namespace", NAMESPACE, &values]);
        helm
    };
    succeed(&mut helm(&["lint", "--strict"]))?;
    let rendered = output_of(&mut helm(&["template", "kv"]))?;
    let objects = YamlLoader::load_from_str(&rendered).context(|| "Helm's output".into())?;
    let find = |kind: &str, name: Option<&Yaml>| {
        let is_named = |it: &Yaml| name.is_none_or(|name| it["metadata"]["name"] == *name);
        let found = objects.iter().find(|it| text(&it["kind"]) == kind && is_named(it));
        found.ok_or_else(|| Failure::new(format!("the chart has no {kind} {name:?}")))
    };
    let set = find("StatefulSet", None)?;
    let (service, spec) = (&set["spec"]["serviceName"], &set["spec"]["template"]["spec"]);
    // The site starts and publishes pods that are not ready. Kubernetes does so only on request.
    if find("Service", Some(service))?["spec"]["publishNotReadyAddresses"].as_bool() != Some(true)
        || text(&set["spec"]["podManagementPolicy"]) != "Parallel"
    {
        return Err(Failure::new("the pods of the chart would wait for each other"));
    }
    let container = &spec["containers"][0];
    check_image(container)?;
    let (mut volume, mut files) = (String::new(), Vec::new());
    for mount in items(&container["volumeMounts"]) {
        let dir = text(&mount["mountPath"]);
        let Some(source) = items(&spec["volumes"]).find(|it| it["name"] == mount["name"]) else {
            volume = dir;
            continue;
        };
        let secret = find("Secret", Some(&source["secret"]["secretName"]))?;
        for (name, contents) in entries(&secret["data"]) {
            let contents = BASE64_STANDARD.decode(text(contents)).context(|| name.clone())?;
            files.push((format!("{dir}/{name}"), contents));
        }
    }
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
        }
    };
    Ok((0..replicas).map(pod).collect())
}

/// Returns the pod of `restore.yaml`, which works on the volume of the first pod of the chart.
pub(super) fn restore() -> Result<Pod, Failure> {
    let file = source_path("packaging/restore.yaml");
    let cannot_read = || format!("cannot read {}", file.display());
    let objects = YamlLoader::load_from_str(&fs::read_to_string(&file).context(cannot_read)?);
    let spec = &objects.context(cannot_read)?[1]["spec"];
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
