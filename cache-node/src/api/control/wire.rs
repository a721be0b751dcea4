//! Parses requests into domain types, writes their commands to the log, and turns errors into gRPC statuses.

use daemon::runtime::one_line;
use meta::{Command, Outcome};
use oci::{ImageReference, Repository};
use raft::{MetaHandle, WriteError};
use tonic::Status;

use crate::access::granting::GrantError;
use crate::api::ControlParts;

/// Maximum number of images in one call.
pub(super) const REFERENCES_MAX: usize = 1000;

pub(crate) async fn write(metadata: &MetaHandle, command: Command) -> Result<Outcome, Status> {
    let written = metadata.write(command).await;
    let outcome = written.map_err(|error| Status::unavailable(one_line(&error)))?;
    outcome.accepted().map_err(|reason| rejected(&reason))
}

/// Writes a command for the CLI, which does not retry. A full disk gets its own status, so that it is not mistaken for
/// a missing leader.
pub(in crate::api) async fn write_for_operator(parts: &ControlParts, command: Command) -> Result<Outcome, Status> {
    match parts.metadata.write(command).await {
        Ok(outcome) => outcome.accepted().map_err(|reason| rejected(&reason)),
        Err(error @ WriteError::NoRoom) => {
            let reason = parts.reports.disk_problem().unwrap_or_else(|| error.to_string());
            Err(Status::failed_precondition(reason))
        }
        Err(error) => Err(Status::unavailable(one_line(&error))),
    }
}

pub(super) fn rejected(reason: &meta::Rejected) -> Status {
    match reason {
        // The leader raises the level as soon as every node supports it.
        meta::Rejected::FeatureLevelTooLow { .. } | meta::Rejected::NotInitialized => {
            Status::unavailable(reason.to_string())
        }
        _ => Status::invalid_argument(reason.to_string()),
    }
}

pub(super) fn grant_status(error: GrantError) -> Status {
    match &error {
        GrantError::Rejected(reason) => rejected(reason),
        GrantError::Write(_) | GrantError::Behind(_) => Status::unavailable(one_line(&error)),
        GrantError::Read(_) => Status::internal(one_line(&error)),
    }
}

pub(in crate::api) fn parse_references(texts: &[String]) -> Result<Vec<ImageReference>, Status> {
    if texts.len() > REFERENCES_MAX {
        return Err(Status::invalid_argument(format!("more than {REFERENCES_MAX} images")));
    }
    texts.iter().map(|text| parse_reference(text)).collect()
}

pub(super) fn parse_reference(text: &str) -> Result<ImageReference, Status> {
    text.parse()
        .map_err(|error: oci::ReferenceError| Status::invalid_argument(one_line(&error)))
}

pub(super) fn parse_repository(text: &str) -> Result<Repository, Status> {
    text.parse()
        .map_err(|error: oci::NameError| Status::invalid_argument(error.to_string()))
}
