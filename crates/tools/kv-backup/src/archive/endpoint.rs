//! Chooses the URL to which the requests for a bucket go.
//!
//! The library knows only the domain `amazonaws.com`, and never adds the bucket to the host name of
//! an endpoint that it is given.

use std::net::Ipv4Addr;
use std::sync::Once;

use http::Uri;
use log::warn;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use crate::failure::Failure;

/// Validates and completes the endpoints of a builder. `adds_bucket` is `--s3-virtual-hosted`.
///
/// Afterwards, [`Key::S3Endpoint`] has the endpoint, unless the library's default applies.
pub(super) fn resolve(
    mut builder: AmazonS3Builder,
    bucket: &str,
    adds_bucket: bool,
) -> Result<AmazonS3Builder, Failure> {
    let is_virtual_hosted = adds_bucket || is_on(&builder, Key::VirtualHostedStyleRequest);
    if is_virtual_hosted {
        builder = builder.with_virtual_hosted_style_request(true);
    }

    let region = builder.get_config_value(&Key::Region).unwrap_or_default();
    let is_in_china = region.starts_with("cn-");
    let china = |service| format!("https://{service}.{region}.amazonaws.com.cn");
    // A pod exchanges its token for credentials there.
    if is_in_china && builder.get_config_value(&Key::StsEndpoint).is_none() {
        builder = builder.with_config(Key::StsEndpoint, china("sts"));
    }

    let given = [Key::S3Endpoint, Key::Endpoint].iter().find_map(|it| builder.get_config_value(it));
    let endpoint = match given {
        Some(given) if adds_bucket => with_bucket(&given, bucket)?,
        Some(given) => given,
        None if is_in_china && is_virtual_hosted => with_bucket(&china("s3"), bucket)?,
        None if is_in_china => china("s3"),
        None => return Ok(builder),
    };

    let host = host(&endpoint)?;
    if is_virtual_hosted && !format!("{host}.").starts_with(&format!("{bucket}.")) {
        warn_about_missing_bucket(&endpoint, bucket);
    }
    // For a virtual host, the library would make a final slash part of each object's name.
    Ok(builder.with_config(Key::S3Endpoint, endpoint.trim_end_matches('/')))
}

/// The library returns a switch as it was written, and accepts these spellings.
fn is_on(builder: &AmazonS3Builder, key: Key) -> bool {
    let value = builder.get_config_value(&key).unwrap_or_default();
    matches!(&*value.to_lowercase(), "1" | "true" | "on" | "yes" | "y")
}

fn host(endpoint: &str) -> Result<String, Failure> {
    let has_scheme = endpoint.starts_with("http://") || endpoint.starts_with("https://");
    let uri = endpoint.parse::<Uri>().ok().filter(|_| has_scheme && !endpoint.contains('@'));

    uri.as_ref().and_then(Uri::host).map(str::to_owned).ok_or_else(|| {
        Failure::usage("the S3 endpoint must be https://HOST[:PORT] or http://HOST[:PORT]")
    })
}

fn with_bucket(endpoint: &str, bucket: &str) -> Result<String, Failure> {
    let host = host(endpoint)?;
    if host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok() {
        return Err(Failure::usage(
            "--s3-virtual-hosted cannot add the bucket to an IP address: use the server's host \
             name in the S3 endpoint, or omit the option",
        ));
    }

    Ok(endpoint.replacen("://", &format!("://{bucket}."), 1))
}

/// This is no error: an access point or a custom domain serves a bucket under any name.
fn warn_about_missing_bucket(endpoint: &str, bucket: &str) {
    static WARNING: Once = Once::new();

    WARNING.call_once(|| {
        warn!(
            "with AWS_VIRTUAL_HOSTED_STYLE_REQUEST, {endpoint} must be the address of the bucket \
             {bucket} itself; if it is that of the server, pass --s3-virtual-hosted"
        );
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the endpoints of S3 and STS. No client is built, so nothing is contacted.
    fn endpoints(builder: AmazonS3Builder, adds_bucket: bool) -> [String; 2] {
        let builder = resolve(builder, "b", adds_bucket).unwrap();
        [Key::S3Endpoint, Key::StsEndpoint]
            .map(|it| builder.get_config_value(&it).unwrap_or_default())
    }

    #[test]
    fn a_region_in_china_changes_only_the_default_endpoints() {
        let china = || AmazonS3Builder::new().with_region("cn-north-1");
        let url = |name| format!("https://{name}.cn-north-1.amazonaws.com.cn");
        assert_eq!(endpoints(china(), false), ["s3", "sts"].map(url));
        assert_eq!(endpoints(china(), true), ["b.s3", "sts"].map(url));

        let given = china().with_endpoint("https://a").with_config(Key::StsEndpoint, "https://c");
        assert_eq!(endpoints(given, false), ["https://a", "https://c"]);
        assert_eq!(endpoints(china().with_region("eu-west-1"), true), ["", ""]);
    }
}
