//! OpenCTI's dialect of STIX.
//!
//! OpenCTI writes each of its own properties in two ways: as `x_opencti_NAME` in a file export, and as `NAME` in one of
//! its extensions over TAXII. Both must have the same effect.

use std::borrow::Cow;

use serde_json::value::RawValue;

use crate::import::json::{self, Fields, elements, parse_object};

/// IDs of the extensions with the properties of all objects, and with those of observables.
const EXTENSIONS: [&str; 2] = [
    "extension-definition--ea279b3e-5c71-4632-ac08-831c66a786ba",
    "extension-definition--f93e2c80-4231-4f9a-af8b-95c9bd566a82",
];
/// ID of the authorised member that stands for all users of the platform.
const EVERYONE: &str = "ALL";

/// Returns the texts of the property `name`, which is a scalar or a list, in both of its forms.
pub(super) fn texts<'a>(object: &Fields<'a>, name: &str) -> Vec<Cow<'a, str>> {
    let mut values = Vec::from_iter(object.all(&format!("x_opencti_{name}")));

    let extensions = object.object("extensions");
    for id in EXTENSIONS {
        values.extend(extensions.object(id).all(name));
    }

    values.into_iter().flat_map(json::texts).collect()
}

/// Returns whether an indicator is meant for detection, or `None` if it does not say.
pub(super) fn detection(indicator: &Fields<'_>) -> Option<bool> {
    let flags = texts(indicator, "detection");
    if flags.is_empty() {
        return None;
    }

    Some(flags.iter().all(|flag| matches!(&**flag, "true" | "1")))
}

/// Returns whether an object is shared only with named organisations, groups or users.
pub(super) fn is_restricted(object: &Fields<'_>) -> bool {
    if object.all("x_opencti_granted_refs").any(names_readers) {
        return true;
    }

    // A missed restriction discloses the object, so the ID of the extension is not checked.
    let extensions = object.object("extensions");
    for extension in extensions.iter().filter_map(|(_, it)| parse_object(it)) {
        if extension.all("granted_refs").any(names_readers)
            || extension.all("authorized_members").any(names_readers)
        {
            return true;
        }
    }

    false
}

/// Returns the ISO 3166-1 alpha-2 code of a country, if it has exactly one.
///
/// OpenCTI writes the name of the country in `country`. Its default data set has the code as an alias.
pub(super) fn country_code<'a>(location: &Fields<'a>) -> Option<Cow<'a, str>> {
    // The alias of a city or a state can look like the code of a country.
    let types = texts(location, "location_type");
    if types.iter().any(|kind| kind != "Country") {
        return None;
    }

    let mut codes = texts(location, "aliases");
    codes.retain(|alias| alias.len() == 2 && alias.bytes().all(|byte| byte.is_ascii_uppercase()));
    codes.dedup();
    if codes.len() == 1 { codes.pop() } else { None }
}

/// Returns whether a list of readers excludes anybody. A malformed list does.
fn names_readers(list: &RawValue) -> bool {
    if !list.get().starts_with('[') {
        return true;
    }

    let (readers, _) = elements(Some(list));
    let mut ids = readers
        .iter()
        .filter_map(|reader| parse_object(reader)?.text("id"));
    !readers.is_empty() && !ids.any(|id| id == EVERYONE)
}
