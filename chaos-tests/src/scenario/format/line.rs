//! What a link is like: the keys of `[link.*]` and of the step `set`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::scenario::format::quantity::{BitRate, Bytes, ParseError, Share, Span};

/// What is said of a link; what is not said stays as it was.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table such as { delay = \"18ms\" }")]
pub struct LineChange {
    /// A kind of link; the other keys stand over it.
    #[serde(skip_serializing)]
    pub profile: Option<Profile>,
    /// One way.
    pub delay: Option<Span>,
    /// Added to it by chance, up to this.
    pub jitter: Option<Span>,
    /// Packets that are lost.
    pub loss: Option<Share>,
    /// Packets after which a burst of losses begins.
    pub burst: Option<Share>,
    /// Packets in a burst after which it ends.
    pub burst_end: Option<Share>,
    /// Frames that come twice.
    pub duplicate: Option<Share>,
    /// Frames that are overtaken.
    pub reorder: Option<Share>,
    /// Packets that are damaged.
    pub corrupt: Option<Share>,
    /// How fast it is.
    pub rate: Option<Rate>,
    /// Bytes that wait at its beginning before more is dropped.
    pub queue: Option<Bytes>,
    /// The largest packet.
    pub mtu: Option<Bytes>,
    /// What sending over it costs.
    pub cost: Option<LineCost>,
}

/// How fast a link is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rate {
    /// As fast as whatever carries it.
    Unlimited,
    /// So many bits a second.
    Limited(BitRate),
}

impl FromStr for Rate {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Rate, ParseError> {
        if text == "unlimited" { Ok(Rate::Unlimited) } else { text.parse().map(Rate::Limited) }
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

/// What sending over a link costs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LineCost {
    /// Nothing.
    Lan,
    /// Little.
    Wan,
    /// Much: every byte counts.
    Metered,
}

/// A kind of link.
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
    /// All kinds.
    pub const ALL: [Profile; 6] =
        [Profile::Local, Profile::Near, Profile::Far, Profile::Satellite, Profile::Narrow, Profile::Rough];

    /// Its name and what it is, in words.
    #[must_use]
    pub fn about(self) -> (&'static str, &'static str) {
        match self {
            Profile::Local => ("local", "within one data centre"),
            Profile::Near => ("near", "between neighbouring countries, 10 ms delay"),
            Profile::Far => ("far", "between continents, 75 ms delay"),
            Profile::Satellite => ("satellite", "600 ms round trip, 256 kbit/s"),
            Profile::Narrow => ("narrow", "1.2 s round trip, 64 kbit/s"),
            Profile::Rough => ("rough", "a poor link with high jitter, loss and duplication"),
        }
    }

    /// What such a link is like.
    #[must_use]
    pub fn line(self) -> LineChange {
        let (delay_us, jitter_us, loss_ppm, bits, cost) = match self {
            Profile::Local => (200, 50, 0, None, LineCost::Lan),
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
    /// Packets that a line loses in a burst.
    pub const BURST_LOSS: Share = Share(600_000);
    /// Packets after which a burst ends, unless `burst_end` says otherwise.
    pub const BURST_END: Share = Share(200_000);

    /// This with what its profile says, which is then no longer needed.
    #[must_use]
    pub fn resolved(self) -> LineChange {
        self.over(self.profile.map(Profile::line).unwrap_or_default())
    }

    /// This, where it says something, else the other.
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
            cost: self.cost.or(other.cost),
        }
    }

    /// The key of a value that makes no sense, and why.
    pub(super) fn invalid_key(&self) -> Option<(&'static str, &'static str)> {
        let is_below = |size: Option<u64>, least: u64| size.is_some_and(|size| size < least);
        let bits = self.rate.and_then(|rate| if let Rate::Limited(rate) = rate { Some(rate.0) } else { None });
        if is_below(self.burst_end.map(|end| end.0), 1) {
            Some(("burst_end", "a burst that never ends blocks the link; use a \"cut\" step instead"))
        } else if is_below(self.mtu.map(|mtu| mtu.0), 1_200) {
            Some(("mtu", "QUIC requires packets of at least 1200B"))
        } else if is_below(bits, 1_000) {
            Some(("rate", "the rate must be at least 1kbit; use a \"cut\" step to block the link"))
        } else {
            None
        }
    }
}
