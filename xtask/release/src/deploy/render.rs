//! Lets Docker Compose render its file, and reads the [`Pod`]s from the result.

use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::workspace::source_path;
use yaml_rust2::{Yaml, YamlLoader};

use super::site::Pod;
use crate::dist::{VERSION, output_of};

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
            shared_volume: service["volumes"][1]["target"].as_str().map(str::to_owned),
            health_check: check,
            ..Pod::default()
        })
    };
    documents.iter().flat_map(|it| entries(&it["services"])).map(pod).collect()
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

fn items(list: &Yaml) -> impl Iterator<Item = &Yaml> {
    list.as_vec().into_iter().flatten()
}

fn entries(map: &Yaml) -> impl Iterator<Item = (String, &Yaml)> {
    map.as_hash().into_iter().flatten().map(|(name, value)| (text(name), value))
}
