//! Operations for working on an incident: the attention list, and the comments, links and files of an alert.

use bytes::Bytes;
use vatra_api_types::{Attachments, Attention, Comments, Receipt, RelatedAlerts, ServiceError};
use vatra_model::RecordId;
use vatra_model::schema::enums::Tlp;

use crate::service::Caller;

/// Reads of an alert fail with `NotFound` if the alert is unknown, withheld or above `clearance`.
///
/// Comments are added, and attention items are cleared, through [`AlertService::respond`](super::AlertService::respond).
pub trait IncidentService {
    /// Returns this member's open attention items within `clearance`.
    fn attention(
        &self,
        clearance: Tlp,
    ) -> impl Future<Output = Result<Attention, ServiceError>> + Send;

    /// Returns the comment thread of an alert.
    fn comments(
        &self,
        id: RecordId,
        clearance: Tlp,
    ) -> impl Future<Output = Result<Comments, ServiceError>> + Send;

    /// Returns the alerts that an alert links to, and those that link to it.
    fn related(
        &self,
        id: RecordId,
        clearance: Tlp,
    ) -> impl Future<Output = Result<RelatedAlerts, ServiceError>> + Send;

    /// Returns the attachments of an alert.
    fn attachments(
        &self,
        id: RecordId,
        clearance: Tlp,
    ) -> impl Future<Output = Result<Attachments, ServiceError>> + Send;

    /// Attaches a file to an alert of which this member is a writer. Repeating the call changes nothing.
    fn attach(
        &self,
        caller: &Caller,
        id: RecordId,
        file: File,
    ) -> impl Future<Output = Result<Receipt, ServiceError>> + Send;

    /// Returns the attachment with the hash `sha256`. Fails with `Conflict` if it is incomplete or does not have that hash.
    fn download(
        &self,
        id: RecordId,
        sha256: String,
        clearance: Tlp,
    ) -> impl Future<Output = Result<File, ServiceError>> + Send;
}

/// An attachment with its content.
#[derive(Clone, Debug)]
pub struct File {
    /// File name. It comes from a client or from another member, and is not safe to use as a path.
    pub name: String,
    /// Media type, as claimed by the uploader.
    pub mime: String,
    /// The content, of up to [`FILE_BYTES_MAX`](vatra_model::file::FILE_BYTES_MAX) bytes.
    pub content: Bytes,
}
