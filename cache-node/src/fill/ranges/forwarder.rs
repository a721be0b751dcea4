//! Requests a range from the source and passes it straight on to one client. This is used if the fill cannot store
//! ranges in the blob's file.

use std::ops::Range;
use std::sync::Arc;

use futures::{StreamExt, stream};
use tokio::time::sleep;
use upstream::DownloadLimits;

use super::{CHECK_INTERVAL, Permits, REFUSAL_BACKOFF, transfer};
use crate::fill::reader::FillStream;
use crate::fill::{RangeSource, Source};

#[derive(Clone)]
pub(in crate::fill) struct Forwarder {
    source: Arc<dyn RangeSource>,
    permits: Permits,
    limits: DownloadLimits,
}

impl Forwarder {
    /// Returns `None` unless the bytes come from a source registry, directly or through the blob's owner. Only such a
    /// download may need minutes to reach the start of a range.
    pub(in crate::fill) fn new(source: &dyn Source, permits: Permits) -> Option<Self> {
        if !source.may_wait_for_registry() {
            return None;
        }
        Some(Self {
            source: source.ranges()?,
            permits,
            limits: source.download_limits(),
        })
    }

    /// Returns a range of a blob with `total` bytes, once its first bytes have arrived. The caller limits the wait.
    pub(in crate::fill) async fn open(&self, range: Range<u64>, total: u64) -> FillStream {
        let mut pause = REFUSAL_BACKOFF.first;
        loop {
            if let Some(bytes) = self.try_open(range.clone(), total).await {
                return bytes;
            }
            sleep(pause).await;
            pause = REFUSAL_BACKOFF.next(pause);
        }
    }

    async fn try_open(&self, range: Range<u64>, total: u64) -> Option<FillStream> {
        let permit = loop {
            match self.permits.try_take(self.limits, true) {
                Some(permit) => break permit,
                None => sleep(CHECK_INTERVAL).await,
            }
        };
        let mut bytes = transfer::open(&*self.source, range, total).await.ok()?;
        let first = bytes.next().await?.ok()?;
        let rest = bytes.inspect(move |_| {
            // The stream owns the permit until it is dropped.
            let _permit = &permit;
        });
        Some(stream::iter([Ok(first)]).chain(rest).boxed())
    }
}
