//! API queries for the height and last entry of each stored log.

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use vatra_api::{LogEntry, LogHead, LogsQuery, ServiceError, ServiceErrorKind};
use vatra_model::certificate::SignedCertificate;
use vatra_model::{EntryHash, LogId, Seq};
use vatra_replica::LogStatus;

use vatra_projection::entry_codec::unpack_header;
use vatra_store::ReadError;

use super::{Inner, NodeService};

impl NodeService {
    pub(super) async fn log_heads(&self, query: LogsQuery) -> Result<Vec<LogHead>, ServiceError> {
        let (replica, _) = self.replica_status().await?;
        let is_requested = |status: &LogStatus| {
            query.node.is_none_or(|node| node == status.origin) && query.entry.is_none_or(|(log, _)| log == status.log)
        };
        let requested: Vec<LogStatus> = replica.logs.into_iter().filter(is_requested).collect();
        if let Some((log, seq)) = query.entry {
            let height = requested.first().map_or(0, |status| status.head.height);
            if seq.0 >= height {
                let detail = format!(
                    "entry {seq} of log {log} is beyond this node's height for that log ({height} contiguous entries)"
                );
                return Err(ServiceError::new(ServiceErrorKind::NotFound, detail).with_field("seq"));
            }
        }
        let entry = query.entry;
        self.read(move |inner| requested.iter().filter_map(|status| head(inner, status, entry).transpose()).collect())
            .await
    }
}

/// Describes one log and its last entry, or the requested `entry`. Returns `None` if nothing of the log is on disk yet.
fn head(inner: &Inner, status: &LogStatus, entry: Option<(LogId, Seq)>) -> anyhow::Result<Option<LogHead>> {
    let views = &inner.shared.views;
    let Some(descriptor) = views.origins.descriptor(&status.log) else { return Ok(None) };
    let signed = SignedCertificate::decode(&descriptor.certificate)?;
    // Read the hash from the store, because the core may still be resolving the log's last entry.
    let seq = entry.map(|(_, seq)| seq).or(status.head.height.checked_sub(1).map(Seq));
    let last = seq.map(|seq| -> anyhow::Result<LogEntry> {
        let read = views.reader.entry(status.log, seq);
        let is_disk_error = matches!(read, Err(ReadError::Engine(_)));
        let hash = read.map_err(anyhow::Error::from).and_then(|bytes| {
            let bytes = bytes.with_context(|| format!("entry {seq} of log {} is missing", status.log))?;
            Ok(unpack_header(&bytes)?.1)
        });
        let hash = match hash {
            // One corrupt row must not prevent an operator from revoking a key. Fall back to the core's head hash, if
            // it is known.
            Err(_) if entry.is_none() && status.head.head != EntryHash::ZERO && !is_disk_error => status.head.head,
            hash => hash?,
        };
        Ok(LogEntry { seq, hash })
    });
    let last = last.transpose()?;
    Ok(Some(LogHead {
        log: status.log,
        node: status.origin,
        name: signed.certificate().node.clone(),
        member: status.member,
        certificate: BASE64_STANDARD.encode(&descriptor.certificate),
        incarnation: descriptor.incarnation,
        entries: status.head.height,
        last,
        ended: views.origins.end_of(&status.log).map(|end| end.height()),
    }))
}
