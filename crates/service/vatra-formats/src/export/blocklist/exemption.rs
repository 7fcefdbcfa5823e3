//! Values that no alert may block, and that change too often to be part of the [`Policy`](super::Policy).

use core::net::IpAddr;

use ipnet::IpNet;
use vatra_schema::enums::Tlp;
use vatra_schema::observable::Observable;

use super::{Reason, key};

/// A value that is not listed. Neither is a domain or network that contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exemption {
    /// This member has reported the value as a false positive.
    ///
    /// A report counts even if its own alert is above the reader's clearance, because the firewall usually has a lower
    /// clearance than the desk.
    FalsePositive {
        /// The reported value.
        value: Observable,
        /// The strictest label of the alerts that the report affects.
        clearance: Tlp,
        /// Whether it affects the alerts of exercises instead of real ones.
        is_exercise: bool,
    },
    /// A name that the site depends on resolves to the address.
    Address {
        /// The address.
        address: IpAddr,
        /// The reason why that name is not listed.
        reason: Reason,
    },
}

/// The exemptions of one realm, sorted by key.
#[derive(Debug)]
pub(super) struct Exemptions(Vec<Exempt>);

#[derive(Debug)]
struct Exempt {
    key: Vec<u8>,
    clearance: Tlp,
    reason: Reason,
}

impl Exemptions {
    pub(super) fn new<'a>(
        exemptions: impl IntoIterator<Item = &'a Exemption>,
        for_exercises: bool,
    ) -> Exemptions {
        let mut sorted = Vec::new();
        for exemption in exemptions {
            let (key, clearance, reason) = match exemption {
                Exemption::FalsePositive { is_exercise, .. } if *is_exercise != for_exercises => {
                    continue;
                }
                Exemption::FalsePositive {
                    value, clearance, ..
                } => (key::encode(value), *clearance, Reason::FalsePositive),
                Exemption::Address { address, reason } => {
                    let value = Observable::from(IpNet::from(*address));
                    (key::encode(&value), Tlp::Red, reason.clone())
                }
            };

            sorted.extend(key.map(|key| Exempt {
                key,
                clearance,
                reason,
            }));
        }

        sorted.sort_by(|a, b| a.key.cmp(&b.key));
        Exemptions(sorted)
    }

    /// Returns why an alert with `label` may not list `key`, if that would block an exempt value.
    pub(super) fn reason(&self, key: &[u8], label: Tlp) -> Option<&Reason> {
        let first = self.0.partition_point(|it| it.key.as_slice() < key);

        let mut covered = self.0[first..]
            .iter()
            .take_while(|it| key::covers(key, &it.key));
        let exempt = covered.find(|it| label <= it.clearance)?;
        Some(&exempt.reason)
    }
}
