//! [`Storage`]: blocking access to the objects in a directory or an S3 bucket.
//!
//! Objects are created with one conditional request each, and never changed. None is larger than a
//! few MiB, so there are no multipart uploads, with their limits and their leftovers.

use std::path::{Path as FilePath, PathBuf};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;
use std::{env, fs, io};

use flags::NewPath;
use futures_lite::{StreamExt, stream};
use kv_client::kv_proto::log_feed::ProblemCause;
use log::{info, warn};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientConfigKey, Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode,
    PutPayload, RetryConfig,
};
use tokio::runtime::{self, Runtime};
use tokio::time::timeout;

use super::storage_error::{causes, demands_checksum, explain};
use super::{endpoint, ownership};
use crate::failure::Failure;

/// How long the storage may be silent, including the retries of the library.
const TIMEOUT: Duration = Duration::from_secs(20);

/// An upload that is slower than this, after [`TIMEOUT`], is started again.
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;

/// All backups are in this directory of the URL. The library cannot list a directory that has a
/// name with a control character, so whatever else is at the URL must not be listed.
const DIRECTORY: &str = "series";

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

    /// Send requests to BUCKET.HOST instead of HOST/BUCKET, as some servers require
    #[arg(long, env = "KV_BACKUP_S3_VIRTUAL_HOSTED", help_heading = "S3")]
    s3_virtual_hosted: bool,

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
    backend: Arc<Backend>,
    runtime: Arc<Runtime>,
}

#[derive(Debug)]
enum Backend {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
}

#[derive(Debug)]
struct Bucket {
    builder: AmazonS3Builder,
    prefix: Path,
    /// The client for uploads, once the server has demanded checksums, as it does for Object Lock.
    /// Checksums are not the default, because not every server accepts their header.
    with_checksums: OnceLock<AmazonS3>,
}

/// An object in a listing.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    /// Relative to the directory that was listed.
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

impl Location {
    /// Checks the options, without any access to the storage.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        self.backend().map(drop)
    }

    /// Opens a storage that must exist.
    pub(crate) fn open(&self) -> Result<Storage, Failure> {
        let backend = self.backend()?;
        if let Backend::Directory(path) = &backend {
            fs::read_dir(path).map_err(|why| unusable_directory(path, &why))?;
        }
        Storage::new(self.url.trim(), backend)
    }

    /// Opens the storage, and first creates a directory that does not exist.
    pub(crate) fn open_or_create(&self) -> Result<Storage, Failure> {
        if let Backend::Directory(path) = self.backend()? {
            if !path.exists() {
                create_directory(&path).map_err(|why| unusable_directory(&path, &why))?;
            }

            // The name may have been meant as a remote one, although it has passed the check.
            if path.is_relative()
                && let Ok(full) = std::path::absolute(&path)
            {
                let is_misleading = NewPath::Directory.mistake(&path.to_string_lossy()).is_some();
                let place = format!("the directory {} on this machine", full.display());
                if is_misleading {
                    warn!("despite its name, the archive is {place}: move it, or put ./ in front");
                } else {
                    info!("the archive is {place}");
                }
            }
        }
        self.open()
    }

    fn backend(&self) -> Result<Backend, Failure> {
        let url = self.url.trim();
        match url.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => {
                let variables = env::vars_os().filter_map(|(name, value)| {
                    Some((name.into_string().ok()?, value.into_string().ok()?))
                });
                self.bucket(rest, variables)
            }
            Some(("file", path)) if path.starts_with('/') => Ok(Backend::Directory(path.into())),
            // A typo must not put the backups into a local directory named "s3:".
            None if !url.is_empty() && !url.to_lowercase().starts_with("s3:") => {
                NewPath::Directory.check(url.as_ref()).map_err(|why| {
                    Failure::usage(format!(
                        "the archive must be a directory or s3://BUCKET/PREFIX; {why}"
                    ))
                })?;
                Ok(Backend::Directory(url.into()))
            }
            _ => Err(Failure::usage(
                "expected a directory, file:///DIRECTORY or s3://BUCKET/PREFIX; the address of an \
                 S3 server belongs in --s3-endpoint",
            )),
        }
    }

    fn bucket(
        &self,
        rest: &str,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<Backend, Failure> {
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_valid = |char: char| char.is_ascii_alphanumeric() || "-._".contains(char);
        if bucket.is_empty() || !bucket.chars().all(is_valid) || prefix.contains('?') {
            // The message omits the URL, which may contain a secret.
            return Err(Failure::usage(
                "expected s3://BUCKET/PREFIX: the server belongs in --s3-endpoint, and the \
                 credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        }

        let prefix = Path::parse(prefix).map_err(|why| Failure::usage(why.to_string()))?;
        let builder = self.configure(bucket, variables)?.with_bucket_name(bucket);
        Ok(Backend::Bucket(Box::new(Bucket { builder, prefix, with_checksums: OnceLock::new() })))
    }

    fn configure(
        &self,
        bucket: &str,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<AmazonS3Builder, Failure> {
        use AmazonS3ConfigKey as Key;

        let mut builder = AmazonS3Builder::new();
        for (name, value) in variables.filter(|(name, _)| name.starts_with("AWS_")) {
            // A secret that was made from a file often ends with a newline.
            let value = value.trim();
            if let Ok(key) = name.to_lowercase().parse()
                && !value.is_empty()
            {
                // The library panics on a value that cannot be in a header.
                if value.contains(char::is_control) {
                    return Err(Failure::usage(format!("{name} has a control character")));
                }
                builder = builder.with_config(key, value);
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
        if let Some(endpoint) = &self.s3_endpoint {
            builder = builder.with_config(Key::S3Endpoint, endpoint.trim());
        }
        builder = endpoint::resolve(builder, bucket, self.s3_virtual_hosted)?;

        if let Some(endpoint) = builder.get_config_value(&Key::S3Endpoint) {
            let is_plaintext = endpoint.starts_with("http://");
            builder = builder.with_allow_http(is_plaintext);
            if is_plaintext && !self.instance_credentials {
                // The library fails on a machine without CA certificates, even if it needs none.
                let key = Key::Client(ClientConfigKey::NoSystemCertificates);
                builder = builder.with_config(key, "true");
            }
        }

        // Not every server has DeleteObjects. The library sends 20 single requests concurrently.
        builder = builder.with_disable_bulk_delete(true);

        let backoff = BackoffConfig { max_backoff: Duration::from_secs(2), ..Default::default() };
        let retry = RetryConfig { backoff, max_retries: 4, retry_timeout: TIMEOUT / 2 };
        // The library's limit of 30 s for a complete request is too short for a slow link.
        Ok(builder.with_retry(retry).with_config(Key::Client(ClientConfigKey::Timeout), "10m"))
    }
}

/// Creates a directory and its missing parents, so that they survive a crash.
fn create_directory(path: &FilePath) -> io::Result<()> {
    let new = path.ancestors().take_while(|it| !it.exists() && !it.as_os_str().is_empty());
    let new: Vec<PathBuf> = new.map(Into::into).collect();

    fs::create_dir_all(path)?;
    new.iter().try_for_each(durable_fs::sync_name)
}

fn unusable_directory(path: &FilePath, why: &io::Error) -> Failure {
    let cause = match why.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => ProblemCause::Denied,
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => ProblemCause::NotFound,
        io::ErrorKind::StorageFull => ProblemCause::Full,
        _ => ProblemCause::Other,
    };
    Failure::usage(format!("cannot use {}: {why}", path.display())).because(cause)
}

impl Backend {
    fn store(&self) -> Result<Arc<dyn ObjectStore>, Error> {
        Ok(match self {
            Self::Directory(path) => {
                let store = LocalFileSystem::new_with_prefix(path)?;
                Arc::new(store.with_fsync(true).with_automatic_cleanup(true))
            }
            Self::Bucket(bucket) => Arc::new(bucket.builder.clone().build()?),
        })
    }

    /// Returns the path of a directory directly below the URL.
    fn prefix(&self, directory: &str) -> Path {
        match self {
            Self::Directory(_) => directory.into(),
            Self::Bucket(bucket) => bucket.prefix.clone().join(directory),
        }
    }
}

impl Bucket {
    /// As [`put_new`], and with a checksum if the server demands one.
    async fn put(
        &self,
        plain: &dyn ObjectStore,
        path: &Path,
        content: &PutPayload,
    ) -> Result<bool, Error> {
        if let Some(store) = self.with_checksums.get() {
            return put_new(store, path, content).await;
        }

        match put_new(plain, path, content).await {
            Err(error) if demands_checksum(&error) => {
                let store =
                    self.builder.clone().with_checksum_algorithm(Checksum::SHA256).build()?;
                put_new(self.with_checksums.get_or_init(|| store), path, content).await
            }
            result => result,
        }
    }
}

/// Creates an object. Returns false if it exists.
async fn put_new(
    store: &dyn ObjectStore,
    path: &Path,
    content: &PutPayload,
) -> Result<bool, Error> {
    match store.put_opts(path, content.clone(), PutMode::Create.into()).await {
        Ok(_) => Ok(true),
        Err(Error::AlreadyExists { .. }) => Ok(false),
        // With AWS_CONDITIONAL_PUT=disabled.
        Err(Error::NotImplemented { .. }) => store.put(path, content.clone()).await.map(|_| true),
        Err(error) => Err(error),
    }
}

/// A failure is only a warning: an archiver that runs as root in a container may lack `CAP_CHOWN`.
fn give_to_owner(top: &FilePath, path: &Path) {
    static WARNING: Once = Once::new();

    if let Err(why) = ownership::hand_over(top, path.as_ref(), &top.join(DIRECTORY)) {
        WARNING.call_once(|| {
            warn!(
                "new files in {} belong to root: {why}; if the archiver runs as another user, run \
                 'chown -R' for that user",
                top.display()
            );
        });
    }
}

impl Storage {
    fn new(url: &str, backend: Backend) -> Result<Self, Failure> {
        let store = backend.store();
        let store =
            store.map_err(|why| Failure::usage(format!("cannot use {url}: {}", causes(&why))))?;
        let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime =
            runtime.map_err(|why| Failure::unavailable(format!("cannot start a thread: {why}")))?;

        let prefix = backend.prefix(DIRECTORY);
        Ok(Self {
            url: url.into(),
            store,
            prefix,
            backend: backend.into(),
            runtime: runtime.into(),
        })
    }

    /// Returns the storage of another directory at the same URL.
    pub(crate) fn sibling(&self, directory: &str) -> Self {
        Self { prefix: self.backend.prefix(directory), ..self.clone() }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Returns the directory of the objects, unless they are in a bucket.
    pub(super) fn directory(&self) -> Option<PathBuf> {
        match &*self.backend {
            Backend::Directory(top) => Some(top.join(self.prefix.as_ref())),
            Backend::Bucket(_) => None,
        }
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
            // A directory always rejects overwrites, and a full one must not hide its series.
            Err(failure) if is_full(&failure) && matches!(*self.backend, Backend::Directory(_)) => {
                Ok(true)
            }
            result => result,
        }
    }

    fn put(&self, name: &str, content: &PutPayload) -> Result<bool, Failure> {
        let path = self.path(name)?;
        let upload = Duration::from_secs(content.content_length() as u64 / MIN_BYTES_PER_SECOND);
        let limit = TIMEOUT + upload;

        match &*self.backend {
            Backend::Bucket(bucket) => {
                self.wait("write to", limit, bucket.put(&*self.store, &path, content))
            }
            Backend::Directory(top) => {
                let is_created =
                    self.wait("write to", limit, put_new(&*self.store, &path, content))?;
                if is_created {
                    give_to_owner(top, &path);
                }
                Ok(is_created)
            }
        }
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

        // These errors are permanent, and concern one object. As damage, they do not prevent the
        // restore of a moment that does not need the object.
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
            let name = name.trim_start_matches('/').to_owned();
            listed.push(Listed { name, bytes: object.size });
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
        let failure = match self.runtime.block_on(async { timeout(limit, request).await }) {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error)) => explain(&error),
            Err(_) => Failure::unavailable(format!("no response in {} s", limit.as_secs()))
                .because(ProblemCause::Unreachable),
        };
        Err(Failure { text: format!("cannot {verb} {}: {failure}", self.url), ..failure })
    }
}

pub(crate) fn is_full(failure: &Failure) -> bool {
    failure.cause == ProblemCause::Full
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    pub(crate) fn location(url: &str) -> Location {
        Location {
            url: url.into(),
            s3_endpoint: None,
            s3_region: None,
            s3_virtual_hosted: false,
            instance_credentials: false,
        }
    }

    fn configure(variables: &[(&str, &str)]) -> Result<AmazonS3Builder, Failure> {
        location("s3://b").configure("b", variables.iter().map(|it| (it.0.into(), it.1.into())))
    }

    /// Returns a bucket on loopback. `respond` maps the head of a request to a status and a body.
    /// For the status 0, the server closes the connection.
    fn bucket(respond: impl Fn(&str) -> (u16, String) + Send + 'static) -> Storage {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: String = lines.take_while(|line| !line.is_empty()).collect();
                if let (status @ 1.., body) = respond(&head) {
                    let headers = "etag: 1\r\nconnection: close";
                    let _ = write!(stream, "HTTP/1.1 {status} \r\n{headers}\r\n\r\n{body}");
                }
            }
        });

        let variables = [
            ("AWS_ACCESS_KEY_ID", "key"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_ENDPOINT_URL", &endpoint),
            // This overrides a proxy in the environment.
            ("AWS_PROXY_URL", &endpoint),
        ];
        let variables = variables.into_iter().map(|it| (it.0.into(), it.1.into()));
        Storage::new("s3://b", location("s3://b").bucket("b", variables).unwrap()).unwrap()
    }

    #[test]
    fn each_mistake_in_the_options_of_a_bucket_has_its_cause() {
        for (status, code, cause) in [
            (400, "AuthorizationHeaderMalformed", ProblemCause::Region),
            (301, "PermanentRedirect", ProblemCause::Region),
            (400, "ExpiredToken", ProblemCause::Token),
            (404, "NotFound", ProblemCause::NotFound),
            (404, "NoSuchBucket", ProblemCause::NotFound),
            (403, "AccessDenied", ProblemCause::Denied),
            (0, "", ProblemCause::Unreachable),
        ] {
            let body = format!("<Error><Code>{code}</Code><Token-0>secret</Token-0></Error>");
            let failure = bucket(move |_| (status, body.clone())).children("").unwrap_err();
            assert_eq!(failure.cause, cause, "{failure}");
            assert!(!failure.text.contains("secret"), "{failure}");
        }
    }

    #[test]
    fn uploads_have_checksums_from_the_moment_that_the_bucket_demands_them() {
        let (sender, checksums) = crossbeam_channel::unbounded();
        let storage = bucket(move |head| {
            let has_checksum = head.contains("x-amz-checksum-sha256: ");
            sender.send(has_checksum).unwrap();
            if has_checksum || head.contains("/unlocked") {
                return (200, String::new());
            }
            (400, "<Code>InvalidRequest</Code><Message>needs Content-MD5</Message>".into())
        });

        for name in ["unlocked", "first", "second"] {
            assert_eq!(storage.create(name, &PutPayload::new()), Ok(true));
        }
        assert_eq!(checksums.try_iter().collect::<Vec<_>>(), [false, false, true, true]);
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
            let error = location(url).open_or_create().unwrap_err();
            assert!(error.text.starts_with("expected") && !error.text.contains("secret"), "{url}");
        }
    }

    #[test]
    fn an_object_is_created_once_and_a_retry_is_no_conflict() {
        let dir = tempfile::tempdir().unwrap();
        let storage =
            location(dir.path().join("a b/c").to_str().unwrap()).open_or_create().unwrap();

        let created = ["one", "one", "two"].map(|it| storage.create("d/o", &it.into()).unwrap());
        assert_eq!(created, [true, true, false]);
        assert_eq!(storage.get("d/o", Some(100)).unwrap().unwrap(), b"one");

        assert!(storage.create("d/empty", &"".into()).unwrap());
        assert_eq!(storage.get("d/empty", Some(100)).unwrap().unwrap(), b"");
        assert_eq!(storage.children("").unwrap(), ["d"]);
        assert!(storage.rejects_overwrites("probe", "text").unwrap());
    }
}
