//! Publishes with a real cargo, so that a change of its messages fails here.

use tempfile::TempDir;

use super::mock_registry::MockRegistry;
use super::*;
use crate::dist::{temporary_directory, write};

/// Creates a workspace that can be published only to the mock. The alphabetical order of its
/// packages is not that of their dependencies.
fn workspace_for(registry: &MockRegistry) -> Result<TempDir, Failure> {
    let dir = temporary_directory()?;
    let url = &registry.url;
    let config = format!(
        "[registries.mock]\nindex = 'sparse+{url}/index/'\ntoken = 'test'\n[http]\nproxy = ''"
    );
    write(&dir.path().join(".cargo/config.toml"), config)?;

    let source = dir.path().join("source");
    write(&source.join("Cargo.toml"), "[workspace]\nresolver = '3'\nmembers = ['crates/*']")?;
    for (name, needs) in [("app", Some("middle")), ("base", None), ("middle", Some("base"))] {
        let dependency = needs.map_or_else(String::new, |it| {
            format!("{it} = {{ path = '../{it}', version = '1', registry = 'mock' }}")
        });
        let manifest = format!(
            "[package]\nname = '{name}'\nversion = '1.0.0'\nedition = '2024'\npublish = ['mock']\n\
             [dependencies]\n{dependency}"
        );
        write(&source.join(format!("crates/{name}/Cargo.toml")), manifest)?;
        write(&source.join(format!("crates/{name}/src/lib.rs")), "")?;
    }
    Ok(dir)
}

fn rate_limit(until: SystemTime) -> String {
    format!(
        "You have published too many new crates in a short period of time. Please try again after \
         {} or email help@crates.io to have your limit increased.",
        httpdate::fmt_http_date(until)
    )
}

#[test]
fn it_publishes_in_order_waits_for_the_rate_limit_and_resumes() {
    let registry = MockRegistry::start().unwrap();
    let dir = workspace_for(&registry).unwrap();
    let cargo = || {
        let mut cargo = workspace::cargo(&[]);
        cargo.env("CARGO_HOME", dir.path().join("home")).env("CARGO_NET_OFFLINE", "false");
        cargo.env("CARGO_TARGET_DIR", dir.path().join("target"));
        cargo
    };
    let mut pauses = Vec::new();
    let mut publish =
        || publish_all(&dir.path().join("source"), "mock", &cargo, &mut |pause| pauses.push(pause));

    // The second package meets the rate limit, and then an error that no pause can fix.
    let limited = ("429 Too Many Requests", rate_limit(SystemTime::UNIX_EPOCH));
    let denied = ("403 Forbidden", "this token has expired".to_owned());
    registry.state().rejections = [None, Some(limited), Some(denied)].into();
    let failure = publish().unwrap_err().to_string();
    assert!(failure.contains("cannot publish middle"), "{failure}");
    assert_eq!(registry.state().uploads, ["base", "middle", "middle"]);

    registry.state().uploads.clear();
    publish().unwrap();
    assert_eq!(registry.state().uploads, ["middle", "app"]);

    // The time in the message has passed. Without it, the pause would be the default.
    assert_eq!(pauses, [MARGIN]);
}

#[test]
fn the_pause_lasts_until_the_time_that_the_registry_names() {
    let now = SystemTime::UNIX_EPOCH + Duration::from_hours(500_000);
    let wait = Duration::from_secs(437);
    let error = "the remote server responded with an error (status 429 Too Many Requests)";

    let messages = format!("{error}: {}", rate_limit(now + wait));
    assert_eq!(classify(&messages, now), Attempt::Limited(wait + MARGIN));
    assert_eq!(classify(error, now), Attempt::Limited(DEFAULT_PAUSE + MARGIN));
    assert_eq!(classify("Packaged 429 files\nerror: no token found", now), Attempt::Failed);
}

#[test]
fn a_rate_limit_that_never_ends_fails_the_command() {
    let mut cargo = Command::new("sh");
    cargo.args(["-c", "echo 'failed to get a 200 OK response, got 429' >&2; exit 101"]);

    let mut pauses = 0;
    assert!(publish("base", &mut cargo, &mut |_| pauses += 1).is_err());
    assert_eq!(pauses, MAX_ATTEMPTS - 1);
}
