//! Updates of the charter through the API: revocations, sealing key rotations and new epochs.
//!
//! The token only permits the request. The authority comes from the signatures, which are checked as for a peer's copy.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use tokio::time::{Instant, sleep};
use vatra_api_types::{CharterUpdate, ServiceError, ServiceErrorKind};
use vatra_config::{NodeConfig, NotAdmitted, charter_update};
use vatra_protocol::MemberCode;
use vatra_protocol::charter::{CHARTER_BYTES_MAX, Charter, CharterError};
use vatra_replica::Input;
use vatra_runtime::errors::shutdown_error;
use vatra_runtime::threads::driver::DriverInput;
use vatra_runtime::threads::mailbox::{Urgency, Weight};
use vatra_runtime::threads::names::name_of;

use super::Admin;
use super::reload::write_charter;

/// Maximum time to wait for the core to apply a charter.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which the core is asked whether it has applied a charter.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A verified charter that the node may apply.
struct Accepted {
    /// The node's charter, merged with the submitted one.
    charter: Charter,
    is_changed: bool,
    /// The ID of the member's new sealing key, if the charter rotates it.
    sealing_key: Option<[u8; 32]>,
}

/// The charter that the core applies.
struct Applied {
    charter: Charter,
    is_saved: bool,
}

impl Admin {
    /// Merges the encoded charter `bytes` into the node's, and returns once the core applies the result. Repeating it
    /// is harmless.
    ///
    /// # Errors
    /// Fails with `Invalid` if `bytes` is not a correctly signed charter. Fails with `Conflict` if a statement would have
    /// no effect, if the result would not admit this node, or if this node lacks a new sealing key.
    pub async fn update_charter(&self, bytes: Bytes) -> Result<CharterUpdate, ServiceError> {
        let trust = self.context.trust();
        let config = self.context.config();
        let checked = tokio::task::spawn_blocking(move || accept(&bytes, trust.charter(), &config));
        let accepted = checked.await.map_err(|_| shutdown_error())??;

        if accepted.is_changed {
            self.submit_charter(&accepted.charter)?;
        }
        let applied = self.wait_until_applied(&accepted.charter).await?;

        // The next command may read the file. The reloader writes it too, and reports a failure.
        let config = self.context.config();
        let charter = applied.charter.clone();
        let _ = tokio::task::spawn_blocking(move || write_charter(&config, &charter)).await;

        let mut update = CharterUpdate {
            node: self.context.key,
            name: self.context.name.clone(),
            signed: BASE64_STANDARD.encode(applied.charter.encode()),
            changed: accepted.is_changed,
            saved: applied.is_saved,
            siblings_without_key: Vec::new(),
            siblings_unconfirmed: Vec::new(),
        };

        if let Some(key) = accepted.sealing_key {
            let trust = self.context.trust();
            for (sibling, has_key) in self.context.site().find_sealing_key(key).await {
                let name = name_of(&trust, &sibling);
                match has_key {
                    Some(true) => {}
                    Some(false) => update.siblings_without_key.push(name),
                    None => update.siblings_unconfirmed.push(name),
                }
            }
        }

        Ok(update)
    }

    fn submit_charter(&self, charter: &Charter) -> Result<(), ServiceError> {
        let bytes = charter.encode();
        let weight = Weight {
            bytes: bytes.len(),
            ..Weight::SMALL
        };

        let input = DriverInput::Replica(Input::Charter { bytes });
        let mailbox = &self.driver.mailbox;
        if mailbox.try_post(Urgency::Control, weight, input).is_err() {
            let error = ServiceError::new(ServiceErrorKind::Busy, "the node is overloaded");
            return Err(error.with_remedy("retry shortly"));
        }

        Ok(())
    }

    /// Waits until the core's charter contains all of `expected`. It may contain more, which a peer has sent meanwhile.
    async fn wait_until_applied(&self, expected: &Charter) -> Result<Applied, ServiceError> {
        let deadline = Instant::now() + APPLY_TIMEOUT;
        while Instant::now() < deadline {
            let applied = self.context.query_replica(|replica| Applied {
                charter: replica.trust().charter().clone(),
                is_saved: !replica.has_staged_charter(),
            });

            if let Ok(Ok(applied)) = tokio::time::timeout_at(deadline, applied).await
                && charter_update::contains(&applied.charter, expected)
            {
                return Ok(applied);
            }
            sleep(POLL_INTERVAL).await;
        }

        let detail = "the node has not applied the charter yet, but may still do so";
        Err(
            ServiceError::new(ServiceErrorKind::Fault, detail).with_remedy(
                "run `vatra doctor`, and repeat the request on this node or on another one",
            ),
        )
    }
}

/// Verifies the encoded charter `bytes`, and checks that the node of `config`, which holds `held`, may apply it.
fn accept(bytes: &[u8], held: &Charter, config: &NodeConfig) -> Result<Accepted, ServiceError> {
    let submitted = Charter::decode(bytes).map_err(|error| {
        let remedy = match error {
            CharterError::Newer { .. } => "upgrade this node, then send the charter again",
            _ => "send a charter with all the required signatures",
        };
        ServiceError::new(ServiceErrorKind::Invalid, error.to_string())
            .with_field("body")
            .with_remedy(remedy)
    })?;
    let charter = charter_update::merge(held, &submitted).map_err(merge_error)?;

    if charter.encode().len() > CHARTER_BYTES_MAX {
        let detail = format!("the charter would exceed {CHARTER_BYTES_MAX} bytes");
        return Err(conflict(detail, "keep fewer logs with --keep LOG:none"));
    }

    // Peers would close their links to this node, which might then be the only one that has the statement.
    if let Err(error) = NotAdmitted::check(&charter, &config.certificate) {
        let detail = format!("{} cannot apply its own exclusion: {error}", config.name);
        let remedy = "send it to a node that remains trusted, and not through a load balancer";
        return Err(conflict(detail, remedy));
    }

    Ok(Accepted {
        is_changed: charter.state_hash() != held.state_hash(),
        sealing_key: check_rekeys(held, &charter, config)?,
        charter,
    })
}

/// Checks that the node has the key of a rekey in `charter`, and returns the ID of that key.
fn check_rekeys(
    held: &Charter,
    charter: &Charter,
    config: &NodeConfig,
) -> Result<Option<[u8; 32]>, ServiceError> {
    if let Some(key) = rotated_key(held, charter, config.member) {
        if config.sealing.keys.contains(&key) {
            return Ok(Some(key));
        }

        let id = hex::encode(&key[..8]);
        let detail = format!("{} does not have the new sealing key {id}..", config.name);
        let remedy = if config.is_relay_only {
            "send the rekey to a reading node; a relay has no sealing keys"
        } else {
            "install the key on its host with `vatra node key add`, and repeat the command"
        };
        return Err(conflict(detail, remedy));
    }

    // An epoch or a revocation may have been signed on a newer copy of the charter, and bring others' rekeys with it.
    if charter.hash() != held.hash() || charter.own_revocations() != held.own_revocations() {
        return Ok(None);
    }

    for member in &charter.current().members {
        let code = member.code;
        if rotated_key(held, charter, code).is_some() {
            let detail = format!("{} cannot have the new sealing key of {code}", config.name);
            let remedy = format!("send the rekey to a reading node of {code}");
            return Err(conflict(detail, remedy));
        }
    }

    Ok(None)
}

/// Returns the current sealing key of `member` in `charter`, if a rekey that is not in `held` has set it.
fn rotated_key(held: &Charter, charter: &Charter, member: MemberCode) -> Option<[u8; 32]> {
    let listed = charter.current().member(member)?.sealing.id();
    let key = charter.sealing_key(member)?;

    let is_rotated = key != listed && held.sealing_key(member) != Some(key);
    is_rotated.then_some(key)
}

fn merge_error(error: CharterError) -> ServiceError {
    match error {
        CharterError::Diverged { epoch: 1 } => conflict(
            "this charter belongs to another federation than the node",
            "check the file and the address of the node",
        ),
        CharterError::Diverged { epoch } => conflict(
            format!(
                "epoch {epoch} of this charter conflicts with the node's charter: the federation is split"
            ),
            "agree by telephone which charter to keep, and draft the next epoch from it with `vatra charter new`",
        ),
        error => conflict(
            error.to_string(),
            "compare it with `vatra charter show`, and sign it again on the basis of the node's charter",
        ),
    }
}

fn conflict(detail: impl Into<String>, remedy: impl Into<String>) -> ServiceError {
    ServiceError::new(ServiceErrorKind::Conflict, detail.into()).with_remedy(remedy.into())
}
