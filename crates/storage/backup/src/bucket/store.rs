//! S3 and local directories, through `object_store`.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use encryption::KeySource;
use futures_util::TryStreamExt as _;
use object_store::aws::AmazonS3;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::{Builder, Runtime};
use types::VolumeId;

use super::Bucket;
use super::encrypted::DataKeys;
use super::location::Location;
use super::settings::S3Settings;

/// About six seconds of retries; after that the caller starts over.
const RETRIES: usize = 6;
const RETRY_FOR: Duration = Duration::from_secs(60);

/// A real [`Bucket`]. If the process has master keys, it encrypts the objects that hold data.
#[derive(Debug)]
pub struct Store {
    location: Location,
    /// With the settings that it was made from.
    client: Mutex<(S3Settings, Arc<dyn ObjectStore>)>,
    /// Whether the client is replaced when the process's settings change.
    follows_process: bool,
    prefix: String,
    runtime: Runtime,
    keys: DataKeys,
}

impl Store {
    /// A store to write to: a directory is created if it is missing.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn create(location: &Location) -> anyhow::Result<Store> {
        if let Location::Directory(path) = location {
            use std::os::unix::fs::DirBuilderExt as _;
            let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
            made.with_context(|| format!("cannot create {}", path.display()))?;
        }
        Store::open(location)
    }

    /// A store that exists. S3's endpoint, region and credentials come from AWS's environment variables, or from
    /// the [host's file](super::use_host_file).
    ///
    /// # Errors
    /// When the directory is missing, or there are no credentials.
    pub fn open(location: &Location) -> anyhow::Result<Store> {
        if let Location::Directory(_) = location {
            return Store::open_with(location, &S3Settings::default());
        }
        let store = Store::open_with(location, &S3Settings::for_location(location)?)?;
        Ok(Store { follows_process: true, ..store })
    }

    /// The same with these settings instead of the process's. A directory needs none.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn open_with(location: &Location, settings: &S3Settings) -> anyhow::Result<Store> {
        let prefix = match location {
            Location::S3 { prefix, .. } => prefix.clone(),
            Location::Directory(_) => String::new(),
        };
        Ok(Store {
            location: location.clone(),
            client: Mutex::new((settings.clone(), connect(location, settings)?)),
            follows_process: false,
            prefix,
            runtime: Builder::new_current_thread().enable_time().build()?,
            keys: DataKeys::new(encryption::configured().cloned()),
        })
    }

    /// The client for the next request.
    fn objects(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        let mut client = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        if self.follows_process {
            let settings = S3Settings::for_location(&self.location)?;
            if settings != client.0 {
                *client = (settings.clone(), connect(&self.location, &settings)?);
            }
        }
        Ok(Arc::clone(&client.1))
    }

    /// The same store with these master keys instead of the process's.
    #[must_use]
    pub fn with_master_keys(self, source: Option<KeySource>) -> Store {
        Store { keys: DataKeys::new(source), ..self }
    }

    /// Checks that a volume's backup is unencrypted, or that the master keys open it.
    ///
    /// # Errors
    /// When they are missing or wrong, or the store fails.
    pub fn check_keys(&self, volume: VolumeId) -> anyhow::Result<()> {
        self.keys.check(self, volume)
    }

    fn path(&self, key: &str) -> anyhow::Result<Path> {
        Ok(Path::parse(format!("{}/{key}", self.prefix))?)
    }

    fn failure(&self, what: &str, key: &str, error: &object_store::Error) -> anyhow::Error {
        let text = error.to_string().replace('\n', " ");
        let has = |codes: &[&str]| codes.iter().any(|code| text.contains(code));
        let cause = if has(&["InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken"]) {
            "the store rejected the credentials; check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY: "
        } else if has(&["AccessDenied"]) {
            "the credentials lack permission to get, put, list or delete objects there: "
        } else if has(&["NoSuchBucket"]) {
            "the bucket does not exist; create it first: "
        } else {
            ""
        };
        anyhow!("cannot {what} {self}/{key}: {cause}{text}")
    }
}

fn connect(location: &Location, settings: &S3Settings) -> anyhow::Result<Arc<dyn ObjectStore>> {
    match location {
        Location::S3 { bucket, .. } => {
            Ok(Arc::new(s3(bucket, settings).with_context(|| format!("cannot use {location}"))?))
        }
        Location::Directory(path) => {
            ensure!(path.is_dir(), "there is no backup at {location}: no such directory");
            Ok(Arc::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true)))
        }
    }
}

fn s3(bucket: &str, settings: &S3Settings) -> anyhow::Result<AmazonS3> {
    let retry =
        RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_FOR, ..RetryConfig::default() };
    let builder = settings
        .builder()?
        .with_bucket_name(bucket)
        .with_allow_http(true)
        .with_disable_bulk_delete(true)
        .with_retry(retry);
    Ok(builder.build()?)
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

/// A missing bucket is reported like a missing object, but is a failure.
fn is_absent(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. })
        && !error.to_string().contains("NoSuchBucket")
}

impl Bucket for Store {
    fn put(&self, key: &str, object: Bytes) -> anyhow::Result<()> {
        let object = self.keys.seal(self, key, object)?;
        let put = self.runtime.block_on(self.objects()?.put(&self.path(key)?, object.into()));
        put.map_err(|error| self.failure("write", key, &error))?;
        let Location::Directory(root) = &self.location else { return Ok(()) };
        super::owner::adopt(root, key).with_context(|| format!("cannot chown {self}/{key}"))
    }

    fn get(&self, key: &str) -> anyhow::Result<Option<Bytes>> {
        let (client, path) = (self.objects()?, self.path(key)?);
        match self.runtime.block_on(async { client.get(&path).await?.bytes().await }) {
            Ok(object) => self.keys.open(self, key, object).map(Some),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(self.failure("read", key, &error)),
        }
    }

    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let path = self.path(folder)?;
        let listed = self.runtime.block_on(self.objects()?.list_with_delimiter(Some(&path)));
        let listed = listed.map_err(|error| self.failure("list", folder, &error))?;
        let objects = listed.objects.iter().map(|object| &object.location);
        let paths = objects.chain(&listed.common_prefixes);
        Ok(paths.filter_map(Path::filename).map(str::to_owned).collect())
    }

    fn visit(&self, folder: &str, each: &mut dyn FnMut(&str)) -> anyhow::Result<()> {
        let (client, path) = (self.objects()?, self.path(folder)?);
        let listed = self.runtime.block_on(async {
            let mut objects = client.list(Some(&path));
            while let Some(object) = objects.try_next().await? {
                each(object.location.filename().unwrap_or_default());
            }
            Ok(())
        });
        listed.map_err(|error| self.failure("list", folder, &error))
    }

    fn delete(&self, key: &str) -> anyhow::Result<()> {
        match self.runtime.block_on(self.objects()?.delete(&self.path(key)?)) {
            Err(error) if !is_absent(&error) => Err(self.failure("delete", key, &error)),
            _ => Ok(()),
        }
    }
}
