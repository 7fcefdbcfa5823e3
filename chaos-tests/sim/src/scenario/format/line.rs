//! Network conditions of a link: the keys of `[link.*]` tables and of the `set` step.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::scenario::format::quantity::{BitRate, Bytes, ParseError, Share, Span};

/// A partial set of network conditions. A field that is `None` keeps its previous value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    expecting = "a table such as { delay = \"18ms\" }"
)]
pub struct LineChange {
    /// Preset conditions, which the other fields override.
    #[serde(skip_serializing)]
    pub profile: Option<Profile>,
    /// One-way delay.
    pub delay: Option<Span>,
    /// Maximum random addition to the delay.
    pub jitter: Option<Span>,
    /// Probability that a packet is lost.
    pub loss: Option<Share>,
    /// Probability per packet that a loss burst starts.
    pub burst: Option<Share>,
    /// Probability per packet that a loss burst ends.
    pub burst_end: Option<Share>,
    /// Probability that a frame is duplicated.
    pub duplicate: Option<Share>,
    /// Probability that a frame is reordered.
    pub reorder: Option<Share>,
    /// Probability that a packet is corrupted.
    pub corrupt: Option<Share>,
    /// Bandwidth.
    pub rate: Option<Rate>,
    /// Size of the send queue. Packets are dropped when it is full.
    pub queue: Option<Bytes>,
    /// Maximum packet size.
    pub mtu: Option<Bytes>,
    /// Protocol that a firewall drops.
    pub block: Option<Block>,
    /// Cost class of the link.
    pub cost: Option<LineCost>,
}

/// The protocol that a firewall on a link drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Block {
    /// Both protocols pass.
    None,
    /// UDP is dropped, so links must fall back to TCP.
    Udp,
    /// TCP is dropped.
    Tcp,
}

/// The bandwidth of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rate {
    /// No limit beyond that of the underlying transport.
    Unlimited,
    /// A limit in bits per second.
    Limited(BitRate),
}

impl FromStr for Rate {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Rate, ParseError> {
        if text == "unlimited" {
            Ok(Rate::Unlimited)
        } else {
            text.parse().map(Rate::Limited)
        }
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rate::Unlimited => f.write_str("unlimited"),
            Rate::Limited(rate) => rate.fmt(f),
        }
    }
}

/// The cost class of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LineCost {
    /// A local network, where traffic is free.
    Lan,
    /// A wide-area network, where traffic is cheap.
    Wan,
    /// A metered link, where every byte counts.
    Metered,
}

/// A preset of network conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "`about` describes each variant")]
pub enum Profile {
    Local,
    Near,
    Far,
    Satellite,
    Narrow,
    Rough,
}

impl Profile {
    /// All profiles.
    pub const ALL: [Profile; 6] = [
        Profile::Local,
        Profile::Near,
        Profile::Far,
        Profile::Satellite,
        Profile::Narrow,
        Profile::Rough,
    ];

    /// Returns the name and the description of the profile.
    #[must_use]
    pub fn about(self) -> (&'static str, &'static str) {
        match self {
            Profile::Local => ("local", "within one data centre"),
            Profile::Near => ("near", "between neighbouring countries, 10 ms delay"),
            Profile::Far => ("far", "between continents, 75 ms delay"),
            Profile::Satellite => ("satellite", "600 ms round trip, 256 kbit/s"),
            Profile::Narrow => ("narrow", "1.2 s round trip, 64 kbit/s"),
            Profile::Rough => (
                "rough",
                "a poor link with high jitter, loss and duplication",
            ),
        }
    }

    /// Returns the network conditions of the profile.
    #[must_use]
    pub fn line(self) -> LineChange {
        let (delay_us, jitter_us, loss_ppm, bits, cost) = match self {
            Profile::Local => (200, 50, 0, None, LineCost::Wan),
            Profile::Near => (10_000, 1_000, 0, None, LineCost::Wan),
            Profile::Far => (75_000, 5_000, 1_000, None, LineCost::Wan),
            Profile::Satellite => (300_000, 10_000, 5_000, Some(256_000), LineCost::Metered),
            Profile::Narrow => (600_000, 50_000, 10_000, Some(64_000), LineCost::Metered),
            Profile::Rough => (40_000, 40_000, 50_000, Some(16_000_000), LineCost::Wan),
        };
        LineChange {
            delay: Some(Span(delay_us)),
            jitter: Some(Span(jitter_us)),
            loss: Some(Share(loss_ppm)),
            duplicate: (self == Profile::Rough).then_some(Share(50_000)),
            rate: Some(bits.map_or(Rate::Unlimited, |bits| Rate::Limited(BitRate(bits)))),
            cost: Some(cost),
            ..LineChange::default()
        }
    }
}

impl LineChange {
    /// Probability of packet loss during a burst.
    pub const BURST_LOSS: Share = Share(600_000);
    /// Default probability per packet that a burst ends.
    pub const BURST_END: Share = Share(200_000);

    /// Fills unset fields from the profile and clears `profile`.
    #[must_use]
    pub fn resolved(self) -> LineChange {
        self.over(self.profile.map(Profile::line).unwrap_or_default())
    }

    /// Overlays `self` on `other`: fields that are unset in `self` are taken from `other`.
    #[must_use]
    pub fn over(self, other: LineChange) -> LineChange {
        LineChange {
            profile: None,
            delay: self.delay.or(other.delay),
            jitter: self.jitter.or(other.jitter),
            loss: self.loss.or(other.loss),
            burst: self.burst.or(other.burst),
            burst_end: self.burst_end.or(other.burst_end),
            duplicate: self.duplicate.or(other.duplicate),
            reorder: self.reorder.or(other.reorder),
            corrupt: self.corrupt.or(other.corrupt),
            rate: self.rate.or(other.rate),
            queue: self.queue.or(other.queue),
            mtu: self.mtu.or(other.mtu),
            block: self.block.or(other.block),
            cost: self.cost.or(other.cost),
        }
    }

    /// Returns the first key with an invalid value, and the error message.
    pub(super) fn invalid_key(&self) -> Option<(&'static str, &'static str)> {
        let is_below = |size: Option<u64>, least: u64| size.is_some_and(|size| size < least);
        let bits = self.rate.and_then(|rate| {
            if let Rate::Limited(rate) = rate {
                Some(rate.0)
            } else {
                None
            }
        });
        if is_below(self.burst_end.map(|end| end.0), 1) {
            Some((
                "burst_end",
                "a burst that never ends blocks the link; use a \"cut\" step instead",
            ))
        } else if is_below(self.mtu.map(|mtu| mtu.0), 548) {
            Some(("mtu", "IPv4 requires a UDP payload of at least 548B"))
        } else if is_below(bits, 1_000) {
            Some((
                "rate",
                "the rate must be at least 1kbit; use a \"cut\" step to block the link",
            ))
        } else {
            None
        }
    }
}
