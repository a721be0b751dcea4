//! The client of the object store behind this node's disk: puts, opens, deletes and lists whole objects (ADR 28).
//!
//! The client decides nothing. The replicated state says which objects exist, and [`crate::object_store`] keeps the
//! object store consistent with it.

mod check;
pub(crate) mod checksums;
mod client;
mod error;
mod google_key;
mod health;
mod layout;
mod renewal;
mod upload;

use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStoreExt};
use proto::object_store::{ObjectStoreSettings, StoreUrl};
use upstream::UpstreamConfig;

use crate::cloud::Transport;
use crate::cloud::variables::Variables;
pub use check::try_store;
use client::Client;
pub use error::BucketError;
pub(crate) use error::ErrorKind;
pub(crate) use health::{Activity, Health};
pub(crate) use layout::Layout;
use upload::Budget;

/// Bytes of an object in order. The stream ends after an error.
pub(crate) type ObjectStream = BoxStream<'static, Result<Bytes, BucketError>>;

/// A client of the object store, and what it knows about the object store's health.
pub(crate) struct Bucket {
    settings: ObjectStoreSettings,
    transport: Transport,
    connected: Mutex<Connected>,
    budget: Budget,
    pub(crate) layout: Layout,
    pub(crate) health: Health,
}

/// The client for the current credentials.
struct Connected {
    variables: Variables,
    client: Result<Client, BucketError>,
}

impl Bucket {
    /// Creates a client without sending a request. If the credentials are missing or invalid, each call fails with the
    /// reason.
    pub(crate) fn new(settings: ObjectStoreSettings, upstream: &UpstreamConfig) -> Self {
        let transport = Transport::new(upstream);
        let variables = Variables::read(settings.credentials_dir.as_deref());
        let client = client::build(&settings.url, &variables, &transport);
        Self {
            layout: Layout::new(settings.url.prefix()),
            connected: Mutex::new(Connected { variables, client }),
            settings,
            transport,
            budget: Budget::default(),
            health: Health::default(),
        }
    }

    pub(crate) fn url(&self) -> &StoreUrl {
        &self.settings.url
    }

    /// Reloads the CAs and credentials if their files have changed or could not be used before. Blocks.
    pub(crate) fn reload(&self) {
        self.transport.connector.renew_roots();
        let variables = Variables::read(self.settings.credentials_dir.as_deref());
        let lock = || self.connected.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(reason) = &variables.unreadable
            && self.client().is_ok()
        {
            tracing::warn!(reason, "credentials of the object store not reloaded");
        } else if self.client().is_err() || lock().variables != variables {
            let client = client::build(self.url(), &variables, &self.transport);
            *lock() = Connected { variables, client };
        }
    }

    fn client(&self) -> Result<Client, BucketError> {
        let connected = self.connected.lock().unwrap_or_else(PoisonError::into_inner);
        connected.client.clone()
    }

    /// Returns the length of an object, and its bytes from `offset` on. `None` if there is no such object.
    pub(crate) async fn open(&self, path: &Path, offset: u64) -> Result<Option<(u64, ObjectStream)>, BucketError> {
        let options = GetOptions::new().with_range((offset > 0).then_some(GetRange::Offset(offset)));
        let object = self.client()?.call(|api| api.get_opts(path, options)).await;
        match self.found_or_unlisted(path, object).await {
            Ok(object) => Ok(object.map(|object| (object.meta.size, object.into_stream().err_into().boxed()))),
            // Object stores refuse a range that begins at the end of the object, each with a different error.
            Err(error) if error.kind == ErrorKind::Failing && self.size(path).await? == Some(offset) => {
                Ok(Some((offset, stream::empty().boxed())))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns a range of an object; `None` if there is no such object.
    pub(crate) async fn open_range(&self, path: &Path, range: Range<u64>) -> Result<Option<ObjectStream>, BucketError> {
        let options = GetOptions::new().with_range(Some(range));
        let object = found(self.client()?.call(|api| api.get_opts(path, options)).await)?;
        Ok(object.map(|object| object.into_stream().err_into().boxed()))
    }

    /// Returns the length of an object; `None` if there is none. Some object stores say the same for a bucket that does
    /// not exist.
    pub(crate) async fn size(&self, path: &Path) -> Result<Option<u64>, BucketError> {
        let object = self.client()?.call(|api| api.head(path)).await;
        Ok(self.found_or_unlisted(path, object).await?.map(|object| object.size))
    }

    /// As [`found`]. If the permission to list is limited to a prefix, some object stores deny access to an object that
    /// does not exist.
    async fn found_or_unlisted<T>(
        &self,
        path: &Path,
        result: object_store::Result<T>,
    ) -> Result<Option<T>, BucketError> {
        let denied = match found(result) {
            Err(error) if error.is_denied() => error,
            other => return other,
        };
        let directory = path.parent();
        match self
            .client()?
            .call(|api| api.list_with_delimiter(directory.as_ref()))
            .await
        {
            Ok(listed) if listed.objects.iter().all(|object| object.location != *path) => Ok(None),
            _ => Err(denied),
        }
    }

    /// Writes an object that fits into one request.
    pub(crate) async fn put(&self, path: &Path, content: Bytes) -> Result<(), BucketError> {
        self.client()?.call(|api| api.put(path, content.into())).await?;
        Ok(())
    }

    /// Deletes an object, and the parts of its unfinished upload. Succeeds if there is neither.
    pub(crate) async fn delete(&self, path: &Path, upload_id: Option<&String>) -> Result<(), BucketError> {
        let client = self.client()?;
        if let Some(id) = upload_id {
            match found(client.call(|api| api.abort_multipart(path, id)).await) {
                // Not all object stores say "not found" about an upload that has ended.
                Err(error) if error.kind != ErrorKind::Failing => return Err(error),
                _ => {}
            }
        }
        found(client.call(|api| api.delete(path)).await).map(drop)
    }

    /// Returns the latest epoch that has a saved state.
    pub(crate) async fn latest_saved_epoch(&self) -> Result<Option<u64>, BucketError> {
        let later = |latest: Option<u64>, (path, _): (Path, u64)| async move {
            Ok(latest.max(path.filename().and_then(|name| name.parse().ok())))
        };
        self.list(&self.layout.states()).try_fold(None, later).await
    }

    /// Lists the objects below a path with their lengths, in any order.
    pub(crate) fn list(&self, directory: &Path) -> BoxStream<'static, Result<(Path, u64), BucketError>> {
        match self.client() {
            Ok(client) => {
                let objects = client.list(directory);
                objects
                    .map_ok(|object| (object.location, object.size))
                    .err_into()
                    .boxed()
            }
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }
}

/// Turns "not found" into `None`.
fn found<T>(result: object_store::Result<T>) -> Result<Option<T>, BucketError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
