//! Objects in S3, Google Cloud Storage and Azure Blob Storage, through the crate `object_store`.
//! An object is absent only if the server says so with its error code. A missing bucket is an error.

mod address;
mod credentials;
mod failure;
mod http;
#[cfg(test)]
mod server_tests;
mod service;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};

use crate::{Condition, Object, ObjectVersion, Objects, Put};
use address::{Address, Variables};
use failure::Failure;
use http::Connector;
use ringkeep_base::env::{BoxFuture, Env};
use ringkeep_base::error::{Error, Result};

/// Ends a listing that never would. An upload in each second of a month makes fewer objects.
const NAMES_MAX: usize = 4_000_000;

/// Opens the objects below an `s3://`, `gs://` or `az://` URL, with the credentials of the platform. Sends no request.
pub(crate) fn open(url: &str, env: &Env) -> Result<Arc<dyn Objects>> {
    Ok(Arc::new(Cloud::open(url, &Variables::of_process(), env)?))
}

struct Cloud {
    address: Address,
    store: Box<dyn ObjectStore>,
    received: Arc<AtomicU64>,
}

impl fmt::Debug for Cloud {
    // The store would print its credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cloud({})", self.address)
    }
}

impl Cloud {
    fn open(url: &str, variables: &Variables, env: &Env) -> Result<Self> {
        let address = Address::parse(url)?;
        let received = Arc::default();
        let store = address.connect(variables, Connector::new(env, &received))?;
        Ok(Self {
            address,
            store,
            received,
        })
    }

    fn path(&self, name: &str) -> Result<Path> {
        Path::parse(format!("{}/{name}", self.address.prefix))
            .map_err(|_| Error::invalid(format!("{name:?} is no valid name of an object")))
    }

    fn error(&self, verb: &str, name: &str, error: &object_store::Error) -> Error {
        let explanation = failure::explain(error, self.address.service);
        let message = format!(
            "cannot {verb} {}/{name}: {}",
            self.address, explanation.text
        );
        Error::new(explanation.kind, message)
    }

    async fn download(
        &self,
        path: &Path,
        range: Option<Range<u64>>,
    ) -> object_store::Result<Object> {
        let options = GetOptions::new().with_range(range);
        let response = self.store.get_opts(path, options).await?;
        let version = ObjectVersion {
            e_tag: response.meta.e_tag.clone(),
            version: response.meta.version.clone(),
        };
        let bytes = response.bytes().await?;
        Ok(Object { bytes, version })
    }
}

impl Objects for Cloud {
    fn received_bytes(&self) -> Option<u64> {
        Some(self.received.load(Ordering::Relaxed))
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Object>>> {
        Box::pin(async move {
            match self.download(&self.path(name)?, None).await {
                Ok(object) => Ok(Some(object)),
                Err(error) if Failure::of(&error).is_some_and(Failure::is_missing_key) => Ok(None),
                Err(error) => Err(self.error("read", name, &error)),
            }
        })
    }

    fn get_range<'a>(
        &'a self,
        name: &'a str,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(async move {
            // HTTP has no empty ranges.
            if range.is_empty() {
                return Ok(self.get_range(name, 0..1).await?.map(|_| Bytes::new()));
            }
            match self.download(&self.path(name)?, Some(range)).await {
                Ok(object) => Ok(Some(object.bytes)),
                Err(error) => match Failure::of(&error) {
                    Some(failure) if failure.is_missing_key() => Ok(None),
                    Some(failure) if failure.is_beyond_end() => Ok(Some(Bytes::new())),
                    _ => Err(self.error("read", name, &error)),
                },
            }
        })
    }

    fn put<'a>(
        &'a self,
        name: &'a str,
        bytes: Bytes,
        condition: Condition,
    ) -> BoxFuture<'a, Result<Put>> {
        Box::pin(async move {
            let mode = match condition {
                Condition::Absent => PutMode::Create,
                Condition::Version(ObjectVersion { e_tag, version }) => {
                    PutMode::Update(UpdateVersion { e_tag, version })
                }
            };
            let path = self.path(name)?;
            match self.store.put_opts(&path, bytes.into(), mode.into()).await {
                Ok(stored) => Ok(Put::Stored(ObjectVersion {
                    e_tag: stored.e_tag,
                    version: stored.version,
                })),
                Err(error) if Failure::of(&error).is_some_and(Failure::is_failed_condition) => {
                    Ok(Put::Refused)
                }
                Err(error) => Err(self.error("write", name, &error)),
            }
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let path = self.path(directory)?;
            let failed = |error| self.error("list", directory, &error);
            let mut listing = self.store.list(Some(&path));
            let mut names = Vec::new();
            while let Some(object) = listing.try_next().await.map_err(failed)? {
                // Deeper objects may belong to another archive, whose prefix is below this one.
                let parts = object.location.prefix_match(&path);
                if parts.is_some_and(|parts| parts.count() == 1) {
                    let parts = object.location.prefix_match(&self.address.prefix);
                    names.extend(parts.map(|parts| Path::from_iter(parts).to_string()));
                }
                if names.len() > NAMES_MAX {
                    let address = &self.address;
                    return Err(Error::corrupt(format!(
                        "{address}/{directory} has more than {NAMES_MAX} objects"
                    )));
                }
            }
            Ok(names)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            match self.store.delete(&self.path(name)?).await {
                // Azure reports an absent object inside the answer to a batch.
                Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) if Failure::of(&error).is_some_and(Failure::is_missing_key) => Ok(()),
                Err(error) => Err(self.error("delete", name, &error)),
            }
        })
    }
}
