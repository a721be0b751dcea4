//! Refuses the actions of a page that was started with `--admin`.

use async_trait::async_trait;
use oci::{ImageReference, Repository};
use page::{Actions, Verb};
use proto::tag_rules::{Edit, WrittenRule};
use reports::ReportError;
use reports::tags::RuleStore;

use crate::args::READ_ONLY;

pub(super) struct ReadOnly;

#[async_trait]
impl Actions for ReadOnly {
    async fn perform(&self, _: Verb, _: &ImageReference) -> Result<String, ReportError> {
        Err(ReportError::new(READ_ONLY))
    }

    fn rules(&self) -> &dyn RuleStore {
        self
    }
}

#[async_trait]
impl RuleStore for ReadOnly {
    async fn rules(&self, _: &Repository) -> Result<Vec<WrittenRule>, ReportError> {
        Err(ReportError::new(READ_ONLY))
    }

    async fn edit(&self, _: &Repository, _: &Edit) -> Result<bool, ReportError> {
        Err(ReportError::new(READ_ONLY))
    }
}
