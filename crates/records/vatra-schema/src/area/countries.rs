//! The countries in which an area lies, as far as its codes show them.
//!
//! Weather services use national geocodes instead of ISO 3166. A wrong country would hide a warning, so every doubt makes
//! the place unknown.

use std::collections::{BTreeMap, BTreeSet};

/// The countries whose ISO 3166-1 code starts their codes in MeteoAlarm's `EMMA_ID` or in Eurostat's NUTS.
const EUROPEAN_COUNTRIES: [&str; 41] = [
    "AD", "AL", "AT", "BA", "BE", "BG", "CH", "CY", "CZ", "DE", "DK", "EE", "ES", "FI", "FR", "GB",
    "GR", "HR", "HU", "IE", "IL", "IS", "IT", "LI", "LT", "LU", "LV", "MD", "ME", "MK", "MT", "NL",
    "NO", "PL", "PT", "RO", "RS", "SE", "SI", "SK", "UA",
];
/// The NUTS regions that have an ISO 3166-1 code of their own: overseas France, Åland, and Svalbard with Jan Mayen.
const NUTS_TERRITORIES: [&str; 4] = ["FRA", "FRY", "FI2", "NO0B"];
/// The prefixes of the 50 states and of DC in the Universal Geographic Code (NWS Directive 10-1702). The others are
/// territories and waters.
const US_STATES: [&str; 51] = [
    "AK", "AL", "AR", "AZ", "CA", "CO", "CT", "DC", "DE", "FL", "GA", "HI", "IA", "ID", "IL", "IN",
    "KS", "KY", "LA", "MA", "MD", "ME", "MI", "MN", "MO", "MS", "MT", "NC", "ND", "NE", "NH", "NJ",
    "NM", "NV", "NY", "OH", "OK", "OR", "PA", "RI", "SC", "SD", "TN", "TX", "UT", "VA", "VT", "WA",
    "WI", "WV", "WY",
];

/// A scheme of geocodes that can show a country.
#[derive(Clone, Copy)]
enum Scheme {
    Canada,
    Germany,
    UnitedStates,
    MeteoAlarm,
    Nuts,
    /// FIPS 10-4, of which only Ireland's codes are in use.
    Fips,
}

/// Returns the ISO 3166-1 codes of the countries of an area that has the ISO 3166-2 `codes` and the `geocodes`.
///
/// Returns `None` if the area can be anywhere: none of its codes shows a country, or one of a known scheme does not.
#[must_use]
pub fn countries_of<'a>(
    codes: &'a [String],
    geocodes: &'a BTreeMap<String, Vec<String>>,
) -> Option<BTreeSet<&'a str>> {
    let mut countries = BTreeSet::from_iter(codes.iter().filter_map(|code| code.get(..2)));
    for (name, values) in geocodes {
        let Some(scheme) = Scheme::find(name) else {
            continue;
        };
        for value in values {
            countries.insert(scheme.country_of(value)?);
        }
    }

    (!countries.is_empty()).then_some(countries)
}

/// Returns whether the geocodes of `scheme` can show a country.
pub(super) fn shows_country(scheme: &str) -> bool {
    Scheme::find(scheme).is_some()
}

impl Scheme {
    fn find(name: &str) -> Option<Scheme> {
        match name {
            "WARNCELLID" => Some(Scheme::Germany),
            "UGC" => Some(Scheme::UnitedStates),
            "EMMA_ID" => Some(Scheme::MeteoAlarm),
            "FIPS" => Some(Scheme::Fips),
            _ if name.starts_with("NUTS") => Some(Scheme::Nuts),
            _ if name.starts_with("profile:CAP-CP:Location:") => Some(Scheme::Canada),
            _ => None,
        }
    }

    fn country_of(self, code: &str) -> Option<&'static str> {
        match self {
            Scheme::Canada => Some("CA"),
            Scheme::Germany => Some("DE"),
            Scheme::UnitedStates => US_STATES.contains(&code.get(..2)?).then_some("US"),
            Scheme::Fips => code.starts_with("EI").then_some("IE"),
            Scheme::Nuts if NUTS_TERRITORIES.iter().any(|it| code.starts_with(it)) => None,
            Scheme::Nuts | Scheme::MeteoAlarm => match code.get(..2)? {
                "EI" => Some("IE"),
                "EL" => Some("GR"),
                "UK" => Some("GB"),
                prefix => EUROPEAN_COUNTRIES.into_iter().find(|it| *it == prefix),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn countries(geocodes: &[(&str, &str)]) -> Option<String> {
        let mut by_scheme = BTreeMap::<String, Vec<String>>::new();
        for (scheme, code) in geocodes {
            let codes = by_scheme.entry((*scheme).to_owned()).or_default();
            codes.push((*code).to_owned());
        }

        countries_of(&[], &by_scheme).map(|it| Vec::from_iter(it).join(" "))
    }

    #[test]
    fn national_geocodes_show_their_country() {
        for (scheme, code, country) in [
            ("profile:CAP-CP:Location:0.4", "3532", "CA"),
            ("WARNCELLID", "105111000", "DE"),
            ("UGC", "DEZ002", "US"),
            ("EMMA_ID", "PT016", "PT"),
            ("EMMA_ID", "EI01", "IE"),
            ("FIPS", "EI01", "IE"),
            ("NUTS2", "EL30", "GR"),
            ("NUTS3", "UKI31", "GB"),
            ("NUTS3", "FR101", "FR"),
        ] {
            let found = countries(&[(scheme, code), ("SAME", "010003")]);
            assert_eq!(found.as_deref(), Some(country), "{scheme} {code}");
        }
    }

    #[test]
    fn one_doubtful_code_makes_the_place_unknown() {
        for doubtful in [
            ("UGC", "PRZ001"),
            ("UGC", "GMZ130"),
            ("NUTS3", "FRY10"),
            ("NUTS3", "FI200"),
            ("NUTS3", "NO0B2"),
            ("EMMA_ID", "ZZ001"),
            ("EMMA_ID", "Ł"),
            ("FIPS", "48201"),
        ] {
            assert_eq!(
                countries(&[doubtful, ("UGC", "TXZ001")]),
                None,
                "{doubtful:?}"
            );
        }
        assert_eq!(countries(&[("District", "PL7")]), None);
    }
}
