//! [`Storage`]: blocking access to the objects in a directory or an S3 bucket.
//!
//! Objects are created with one conditional request each, and never changed. None is larger than a
//! few MiB, so there are no multipart uploads, with their limits and their leftovers.

use std::error::Error as _;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use futures_lite::{StreamExt, stream};
use kv_client::kv_proto::ExitCode;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientConfigKey, Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode,
    PutPayload, RetryConfig,
};
use tokio::runtime::{self, Runtime};
use tokio::time::timeout;

use crate::failure::Failure;

/// How long the storage may be silent, including the retries of the library.
const TIMEOUT: Duration = Duration::from_secs(20);

/// An upload that is slower than this, after [`TIMEOUT`], is started again.
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;

/// All objects are in this directory of the URL. The library cannot list a directory that has a
/// name with a control character, so whatever else is at the URL must not be listed.
const DIRECTORY: &str = "series";

/// How file systems and S3 servers say that they are full.
const FULL: [&str; 4] = ["No space left", "quota exceeded", "StorageFull", "QuotaExceeded"];
const WHEN_FULL: &str = "; add space, or run 'kv-backup prune' with a shorter --keep";

/// Where an archive is.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Location {
    /// The archive: a directory, or s3://BUCKET/PREFIX
    #[arg(env = "KV_BACKUP_URL", hide_env_values = true)]
    url: String,

    /// The URL of an S3-compatible server [default: AWS_ENDPOINT_URL, or AWS itself]
    #[arg(long, value_name = "URL", help_heading = "S3")]
    s3_endpoint: Option<String>,

    /// The region of the bucket [default: AWS_REGION, or us-east-1]
    #[arg(long, value_name = "NAME", help_heading = "S3")]
    s3_region: Option<String>,

    /// Without AWS_ACCESS_KEY_ID, use the role of this pod, container or instance. That may ask the
    /// cloud's metadata service
    #[arg(long, env = "KV_BACKUP_INSTANCE_CREDENTIALS", help_heading = "S3")]
    instance_credentials: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Storage {
    url: String,
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    is_directory: bool,
    runtime: Arc<Runtime>,
}

/// An object in a listing.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    /// Relative to the directory that was listed.
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

impl Location {
    /// Opens the storage. `creates` allows creating a directory.
    pub(crate) fn open(&self, creates: bool) -> Result<Storage, Failure> {
        let url = self.url.trim();
        let (store, prefix) = match url.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => self.bucket(rest)?,
            Some(("file", path)) if path.starts_with('/') => directory(path.as_ref(), creates)?,
            // A typo must not put the backups into a local directory named "s3:".
            None if !url.is_empty() && !url.to_lowercase().starts_with("s3:") => {
                directory(url.as_ref(), creates)?
            }
            _ => {
                return Err(Failure::usage(
                    "expected a directory, file:///DIRECTORY or s3://BUCKET/PREFIX; the address of \
                     an S3 server belongs in --s3-endpoint",
                ));
            }
        };
        Storage::new(url, store, prefix.join(DIRECTORY))
    }

    fn bucket(&self, rest: &str) -> Result<(Arc<dyn ObjectStore>, Path), Failure> {
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_valid = |char: char| char.is_ascii_alphanumeric() || "-._".contains(char);
        if bucket.is_empty() || !bucket.chars().all(is_valid) || prefix.contains('?') {
            // Without the URL, which may have a secret.
            return Err(Failure::usage(
                "expected s3://BUCKET/PREFIX: the server belongs in --s3-endpoint, and the \
                 credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        }
        let prefix = Path::parse(prefix).map_err(|why| Failure::usage(why.to_string()))?;
        let builder = self.configure(env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        }))?;
        let store = builder.with_bucket_name(bucket).build();
        let store =
            store.map_err(|why| Failure::usage(format!("cannot use S3: {}", causes(&why))))?;
        Ok((Arc::new(store), prefix))
    }

    fn configure(
        &self,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<AmazonS3Builder, Failure> {
        use AmazonS3ConfigKey as Key;
        let mut builder = AmazonS3Builder::new();
        for (name, value) in variables.filter(|(name, _)| name.starts_with("AWS_")) {
            // A secret that was made from a file often ends with a newline.
            if let (Ok(key), false) = (name.to_lowercase().parse(), value.trim().is_empty()) {
                // The library panics on a value that cannot be in a header.
                if value.trim().contains(char::is_control) {
                    return Err(Failure::usage(format!("{name} has a control character")));
                }
                builder = builder.with_config(key, value.trim());
            }
        }
        // Without a key, the library would ask the metadata service of a cloud.
        if builder.get_config_value(&Key::AccessKeyId).is_none() && !self.instance_credentials {
            return Err(Failure::usage(
                "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass \
                 --instance-credentials to use the role of this pod or machine",
            ));
        }
        if let Some(region) = &self.s3_region {
            builder = builder.with_region(region.trim());
        }
        let configured = [Key::S3Endpoint, Key::Endpoint].map(|it| builder.get_config_value(&it));
        let endpoint = self.s3_endpoint.clone().or(configured.into_iter().flatten().next());
        if let Some(endpoint) = endpoint.as_deref().map(str::trim) {
            let is_plaintext = endpoint.starts_with("http://");
            let has_host = endpoint.parse::<http::Uri>().is_ok_and(|it| it.host().is_some());
            if !has_host
                || endpoint.contains('@')
                || !is_plaintext && !endpoint.starts_with("https://")
            {
                return Err(Failure::usage(
                    "the S3 endpoint must be https://HOST[:PORT] or http://HOST[:PORT]",
                ));
            }
            builder = builder.with_config(Key::S3Endpoint, endpoint).with_allow_http(is_plaintext);
            if is_plaintext && !self.instance_credentials {
                // The library fails on a machine without any, even if it needs none.
                let key = Key::Client(ClientConfigKey::NoSystemCertificates);
                builder = builder.with_config(key, "true");
            }
        }
        // Not every server has DeleteObjects. The library sends 20 single requests concurrently.
        builder = builder.with_disable_bulk_delete(true);
        let backoff = BackoffConfig { max_backoff: Duration::from_secs(2), ..Default::default() };
        let retry = RetryConfig { backoff, max_retries: 4, retry_timeout: TIMEOUT / 2 };
        // Its limit of 30 s for a complete request is too short for a slow link.
        Ok(builder.with_retry(retry).with_config(Key::Client(ClientConfigKey::Timeout), "10m"))
    }
}

fn directory(path: &FilePath, creates: bool) -> Result<(Arc<dyn ObjectStore>, Path), Failure> {
    let failed = |why: String| Failure::usage(format!("cannot use {}: {why}", path.display()));
    if creates && !path.exists() {
        let new = path.ancestors().take_while(|it| !it.exists() && !it.as_os_str().is_empty());
        let new: Vec<PathBuf> = new.map(Into::into).collect();
        let synced =
            fs::create_dir_all(path).and_then(|()| new.iter().try_for_each(durable_fs::sync_name));
        synced.map_err(|why| failed(why.to_string()))?;
    }
    fs::read_dir(path).map_err(|why| failed(why.to_string()))?;
    let store = LocalFileSystem::new_with_prefix(path).map_err(|why| failed(why.to_string()))?;
    Ok((Arc::new(store.with_fsync(true).with_automatic_cleanup(true)), Path::default()))
}

impl Storage {
    fn new(url: &str, store: Arc<dyn ObjectStore>, prefix: Path) -> Result<Self, Failure> {
        let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime =
            runtime.map_err(|why| Failure::unavailable(format!("cannot start a thread: {why}")))?;
        let is_directory = !url.to_lowercase().starts_with("s3:");
        Ok(Self { url: url.into(), store, prefix, is_directory, runtime: Arc::new(runtime) })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Creates an object. Returns false if it exists with other content.
    pub(crate) fn create(&self, name: &str, content: &PutPayload) -> Result<bool, Failure> {
        if self.put(name, content)? {
            return Ok(true);
        }
        // An earlier attempt may have succeeded without a response. And S3 reports a conflict also
        // for a concurrent request, which may fail.
        let conflict = || Failure::unavailable(format!("another request is writing {name}"));
        let found = self.get(name, None)?.ok_or_else(conflict)?;
        Ok(content.iter().flatten().eq(&found))
    }

    /// Returns true if the storage rejects a second creation of an object. Some servers ignore the
    /// condition, so this tries it, with content that is always the same.
    pub(crate) fn rejects_overwrites(
        &self,
        name: &str,
        content: &'static str,
    ) -> Result<bool, Failure> {
        let is_rejected = || self.put(name, &content.into()).map(|is_created| !is_created);
        match is_rejected() {
            Ok(false) => is_rejected(),
            // A directory always does, and one that is full must not hide its series.
            Err(failure) if is_full(&failure) && self.is_directory => Ok(true),
            result => result,
        }
    }

    fn put(&self, name: &str, content: &PutPayload) -> Result<bool, Failure> {
        let path = self.path(name)?;
        let upload = Duration::from_secs(content.content_length() as u64 / MIN_BYTES_PER_SECOND);
        let put = async {
            let result = self.store.put_opts(&path, content.clone(), PutMode::Create.into()).await;
            match result {
                Ok(_) => Ok(true),
                Err(Error::AlreadyExists { .. }) => Ok(false),
                // With AWS_CONDITIONAL_PUT=disabled.
                Err(Error::NotImplemented { .. }) => {
                    self.store.put(&path, content.clone()).await.map(|_| true)
                }
                Err(error) => Err(error),
            }
        };
        self.wait("write to", TIMEOUT + upload, put)
    }

    /// Returns an object, or its first `max_bytes`. `None` if it does not exist.
    pub(crate) fn get(
        &self,
        name: &str,
        max_bytes: Option<u64>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let path = self.path(name)?;
        let options =
            GetOptions { range: max_bytes.map(|it| (0..it).into()), ..Default::default() };
        let get = async {
            match self.store.get_opts(&path, options).await {
                Ok(found) => Ok(Some(found.into_stream())),
                Err(Error::NotFound { .. }) => Ok(None),
                // An empty object has no range.
                Err(error) if max_bytes.is_some() => match self.store.head(&path).await {
                    Ok(found) if found.size == 0 => Ok(Some(stream::empty().boxed())),
                    _ => Err(error),
                },
                Err(error) => Err(error),
            }
        };
        let read = self.wait("read", TIMEOUT, get).and_then(|chunks| {
            let Some(chunks) = chunks else { return Ok(None) };
            let mut bytes = if max_bytes.is_some() { Vec::new() } else { super::object_buffer() };
            self.for_each("read", chunks, |chunk| bytes.extend_from_slice(&chunk))?;
            Ok(Some(bytes))
        });
        // These concern one object, and do not pass. So moments that do not need it are restorable.
        read.map_err(|failure| match &failure.text {
            text if text.contains("InvalidObjectState") => {
                Failure::damage(format!("{name} is in cold storage: retrieve it first"))
            }
            text if text.contains("Input/output error") => {
                Failure::damage(format!("{name} is damaged: the disk cannot read it"))
            }
            _ => failure,
        })
    }

    /// Lists the objects below a directory whose names sort after `after`, in any order.
    pub(crate) fn list(&self, dir: &str, after: Option<&str>) -> Result<Vec<Listed>, Failure> {
        let path = self.path(dir)?;
        let objects = match after {
            Some(name) => {
                self.store.list_with_offset(Some(&path), &self.path(&format!("{dir}/{name}"))?)
            }
            None => self.store.list(Some(&path)),
        };
        let mut listed = Vec::new();
        self.for_each("list", objects, |object| {
            let name = object.location.as_ref().strip_prefix(path.as_ref()).unwrap_or_default();
            listed
                .push(Listed { name: name.trim_start_matches('/').to_owned(), bytes: object.size });
        })?;
        // Some consoles of S3 create an empty object for each directory.
        listed.retain(|it| !it.name.is_empty());
        Ok(listed)
    }

    /// Returns the names of the directories and objects directly in a directory, in order.
    pub(crate) fn children(&self, dir: &str) -> Result<Vec<String>, Failure> {
        let path = self.path(dir)?;
        let found = self.wait("list", TIMEOUT, self.store.list_with_delimiter(Some(&path)))?;
        let paths = found.objects.into_iter().map(|it| it.location).chain(found.common_prefixes);
        let paths = paths.filter(|it| *it != path);
        let mut names: Vec<_> = paths.filter_map(|it| Some(it.filename()?.to_owned())).collect();
        names.sort();
        Ok(names)
    }

    /// Deletes objects, which need not exist.
    pub(crate) fn delete(&self, names: &[String]) -> Result<(), Failure> {
        let paths: Vec<_> = names.iter().map(|it| self.path(it)).collect::<Result<_, _>>()?;
        let results = self.store.delete_stream(stream::iter(paths).map(Ok).boxed());
        let results = results.filter(|it| !matches!(it, Err(Error::NotFound { .. })));
        self.for_each("delete from", results, drop)
    }

    fn path(&self, name: &str) -> Result<Path, Failure> {
        Path::parse(format!("{}/{name}", self.prefix))
            .map_err(|why| Failure::damage(why.to_string()))
    }

    fn for_each<T>(
        &self,
        verb: &str,
        mut items: impl StreamExt<Item = Result<T, Error>> + Unpin,
        mut take: impl FnMut(T),
    ) -> Result<(), Failure> {
        while let Some(item) = self.wait(verb, TIMEOUT, items.try_next())? {
            take(item);
        }
        Ok(())
    }

    fn wait<T>(
        &self,
        verb: &str,
        limit: Duration,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        let (code, why) = match self.runtime.block_on(async { timeout(limit, request).await }) {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error)) => explain(&error),
            Err(_) => (ExitCode::Unavailable, format!("no response in {} s", limit.as_secs())),
        };
        Err(Failure::new(code, format!("cannot {verb} {}: {why}", self.url)))
    }
}

pub(crate) fn is_full(failure: &Failure) -> bool {
    failure.text.ends_with(WHEN_FULL)
}

/// The library has no types for the errors of a listing, so this looks for the codes of S3.
fn explain(error: &Error) -> (ExitCode, String) {
    let text = causes(error);
    let s3_code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>"));
    let (code, remedy) = match (s3_code.map(|(code, _)| code), error) {
        (Some("NoSuchBucket"), _) => return (ExitCode::Usage, "the bucket does not exist".into()),
        (Some(name @ ("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "AccessDenied")), _) => {
            let remedy = "check the credentials, and their permissions for the bucket";
            return (ExitCode::NotPermitted, format!("{name}: {remedy}"));
        }
        (Some("NotImplemented"), _) => {
            (ExitCode::Usage, "; without conditional writes, set AWS_CONDITIONAL_PUT=disabled")
        }
        (_, Error::InvalidPath { .. }) => (ExitCode::Usage, "; remove or rename that object"),
        (_, Error::PermissionDenied { .. } | Error::Unauthenticated { .. }) => {
            (ExitCode::NotPermitted, "")
        }
        _ if FULL.iter().any(|it| text.contains(it)) => (ExitCode::Unavailable, WHEN_FULL),
        _ if text.contains("Permission denied") => (ExitCode::NotPermitted, ""),
        _ => (ExitCode::Unavailable, ""),
    };
    (code, format!("{}{remedy}", text.split_whitespace().collect::<Vec<_>>().join(" ")))
}

/// Returns an error with those of its causes that it does not quote, such as a refused connection.
fn causes(error: &Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&it| it.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(url: &str) -> Location {
        Location {
            url: url.into(),
            s3_endpoint: None,
            s3_region: None,
            instance_credentials: false,
        }
    }

    fn configure(variables: &[(&str, &str)]) -> Result<AmazonS3Builder, Failure> {
        location("s3://b").configure(variables.iter().map(|it| (it.0.into(), it.1.into())))
    }

    #[test]
    fn without_a_key_nothing_is_configured_that_could_ask_a_metadata_service() {
        for variables in [
            &[][..],
            &[("AWS_ACCESS_KEY_ID", " \n"), ("AWS_SECRET_ACCESS_KEY", "")],
            &[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2"), ("AWS_SKIP_SIGNATURE", "true")],
        ] {
            let error = configure(variables).unwrap_err();
            assert!(error.text.contains("--instance-credentials"), "{error}");
        }
        let builder = configure(&[("AWS_ACCESS_KEY_ID", "key\n")]).unwrap();
        assert_eq!(builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId).unwrap(), "key");
    }

    #[test]
    fn a_mistyped_url_is_no_directory_and_its_secret_is_not_repeated() {
        for url in ["s3:/b/p", "S3:b", "https://host/b", "gs://b", "s3://k:secret@b/p", "s3://", ""]
        {
            let error = location(url).open(true).unwrap_err();
            assert!(error.text.starts_with("expected") && !error.text.contains("secret"), "{url}");
        }
    }

    #[test]
    fn an_object_is_created_once_and_a_retry_is_no_conflict() {
        let dir = tempfile::tempdir().unwrap();
        let storage = location(dir.path().join("a b/c").to_str().unwrap()).open(true).unwrap();
        let created = ["one", "one", "two"].map(|it| storage.create("d/o", &it.into()).unwrap());
        assert_eq!(created, [true, true, false]);
        assert_eq!(storage.get("d/o", Some(100)).unwrap().unwrap(), b"one");
        assert!(storage.create("d/empty", &"".into()).unwrap());
        assert_eq!(storage.get("d/empty", Some(100)).unwrap().unwrap(), b"");
        assert_eq!(storage.children("").unwrap(), ["d"]);
        assert!(storage.rejects_overwrites("probe", "text").unwrap());
    }
}
