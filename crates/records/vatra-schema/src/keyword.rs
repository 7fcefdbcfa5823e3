//! Keywords: the exact values by which an index selects alerts where their summaries cannot.

use std::collections::BTreeSet;
use std::fmt;

use vatra_protocol::exercise::Exercise;
use vatra_protocol::{Audience, MemberCode};

use crate::area::Area;
use crate::view::AlertView;

/// A property of an alert. Its text form is the term that an index stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keyword {
    /// The alert has this external ID.
    ExternalId(String),
    /// The alert names this country (ISO 3166-1 alpha-2), or has an area in it.
    Place(String),
    /// The alert may concern countries that it does not name.
    Anywhere,
    /// This member has acknowledged the alert in its current content.
    AcknowledgedBy(MemberCode),
    /// The alert belongs to this exercise.
    Exercise(Exercise),
    /// The alert is sealed for exactly these members.
    Audience(Audience),
    /// A member has reported a sighting.
    Sighted,
}

/// A condition on the keywords of an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeywordCondition {
    /// The alert has at least one of these.
    Any(Vec<Keyword>),
    /// The alert has none of these.
    None(Vec<Keyword>),
    /// The alert lacks at least one of these.
    NotAll(Vec<Keyword>),
    /// The alert has a keyword that starts like this one.
    Prefix(Keyword),
}

impl Keyword {
    /// Returns the keywords of `alert`. Some may occur twice.
    #[must_use]
    pub fn of_alert(alert: &AlertView) -> Vec<Keyword> {
        let areas = Vec::from_iter(alert.areas.iter().map(Area::countries));
        let mut keywords = Keyword::of_places(&alert.countries, &areas);

        keywords.extend(alert.external_id.clone().map(Keyword::ExternalId));
        keywords.extend(alert.exercise.clone().map(Keyword::Exercise));
        keywords.extend(alert.audience.clone().map(Keyword::Audience));

        for (member, response) in &alert.responses {
            if response.acknowledged.is_some() && !response.outdated {
                keywords.push(Keyword::AcknowledgedBy(*member));
            }
            if !response.sightings.is_empty() {
                keywords.push(Keyword::Sighted);
            }
        }

        keywords
    }

    /// Returns the keywords for an alert's `countries`, and for [those](Area::countries) of each of its `areas`.
    #[must_use]
    pub fn of_places(countries: &[String], areas: &[Option<BTreeSet<&str>>]) -> Vec<Keyword> {
        let mut keywords = Vec::from_iter(countries.iter().cloned().map(Keyword::Place));
        for country in areas.iter().flatten().flatten() {
            keywords.push(Keyword::Place((*country).to_owned()));
        }

        let has_unknown_area = areas.is_empty() || areas.contains(&None);
        if countries.is_empty() && has_unknown_area {
            keywords.push(Keyword::Anywhere);
        }

        keywords
    }
}

impl fmt::Display for Keyword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Keyword::ExternalId(id) => write!(f, "external_id={id}"),
            Keyword::Place(country) => write!(f, "place={country}"),
            Keyword::Anywhere => f.write_str("anywhere"),
            Keyword::AcknowledgedBy(member) => write!(f, "acknowledged={member}"),
            Keyword::Exercise(Exercise { id, name }) => write!(f, "exercise={id},{name}"),
            Keyword::Audience(audience) => write!(f, "audience={audience}"),
            Keyword::Sighted => f.write_str("sighted"),
        }
    }
}
