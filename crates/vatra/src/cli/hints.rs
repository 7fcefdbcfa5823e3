//! Translation of API errors for the command line.
//!
//! The node describes a problem in terms of JSON fields, headers and query parameters. A user of the CLI typed options
//! instead, so the error and its hint must name those.

use clap::{ArgMatches, Command};
use rustls::CertificateError;
use vatra_api_types::{Problem, ProblemDetails};
use vatra_client::Error;

/// API syntax that occurs in remedies, and its replacement. The replacement runs to the end of the remedy.
const REMEDY_ENDINGS: &[(&str, &str)] = &[
    ("from=start", "--from-start"),
    ("\"takes_over\":", "--take-over"),
    ("retry with its current ETag", "repeat the command"),
];

/// Returns a hint for the operator, taken from the problem document or derived from the kind of error.
pub(super) fn for_error(error: &Error) -> Option<String> {
    let hint = match error {
        Error::Rejected(problem) => return problem.remedy.as_deref().map(cli_remedy),
        Error::Unreachable { .. } => {
            "check that the node is running and that this is its [api] listen address"
        }
        Error::Tls {
            reason: rustls::Error::AlertReceived(_),
            ..
        } => "the node may require a client certificate; pass it with --cert FILE",
        Error::Tls {
            reason: rustls::Error::InvalidMessage(_),
            ..
        } => "this port does not use TLS; connect with http://",
        Error::Tls {
            reason: rustls::Error::InvalidCertificate(problem),
            ..
        } => certificate_remedy(problem),
        Error::Tls { .. } => "check that this is the address in the node's [api.tls] section",
        Error::Usage(_) | Error::Unexpected { .. } | Error::File { .. } => return None,
    };
    Some(hint.to_owned())
}

fn certificate_remedy(problem: &CertificateError) -> &'static str {
    match problem {
        CertificateError::Other(other)
            if matches!(
                other.0.downcast_ref(),
                Some(webpki::Error::CaUsedAsEndEntity)
            ) =>
        {
            "the node presents the certificate of a CA, which is what `openssl req -x509` makes by default; give the node \
             a certificate with basicConstraints=CA:FALSE, as in operations/tls.md of the manual"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "connect with a name in the subjectAltName of the node's certificate, or issue a certificate for this name"
        }
        CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. } => {
            "check this host's clock, and renew the node's certificate if it has expired"
        }
        _ => "pass the CA certificate that signed the node's certificate with --ca FILE",
    }
}

/// Rewrites a remedy from the node so that it names options instead of API syntax.
pub(super) fn cli_remedy(remedy: &str) -> String {
    let translate = |(api, cli): &(&str, &str)| Some(format!("{}{cli}", remedy.split_once(api)?.0));
    REMEDY_ENDINGS
        .iter()
        .find_map(translate)
        .unwrap_or_else(|| remedy.to_owned())
}

/// Replaces the field that an API error names with the option of the invoked command that sets it.
///
/// Other errors are returned unchanged, as are errors about a field that came from `--file`.
pub(super) fn name_options(
    mut error: anyhow::Error,
    root: &Command,
    matches: &ArgMatches,
) -> anyhow::Error {
    let mut command = root;
    let mut matches = matches;
    while let Some((name, child_matches)) = matches.subcommand()
        && let Some(child) = command.find_subcommand(name)
    {
        command = child;
        matches = child_matches;
    }

    if let Some(Error::Rejected(problem)) = error.downcast_mut() {
        // Every command inherits options such as `--token`, which select the node and set no field.
        let is_inherited = root
            .get_arguments()
            .any(|argument| problem.field.as_deref() == Some(argument.get_id().as_str()));
        if !is_inherited {
            rename_field(problem, command, matches);
        }

        if command
            .get_arguments()
            .any(|argument| argument.get_long() == Some("idempotency-key"))
        {
            let ProblemDetails { detail, remedy, .. } = &mut **problem;
            for text in remedy.iter_mut().chain([detail]) {
                *text = text.replace("Idempotency-Key", "--idempotency-key");
            }
        }
    }

    error
}

fn rename_field(problem: &mut Problem, command: &Command, matches: &ArgMatches) {
    let Some(field) = problem.field.clone() else {
        return;
    };
    let Some(option) = option_for(&field, command, matches) else {
        return;
    };

    // Keep the path into a structured value, such as `indicators[2].value`: the option alone does not locate it.
    let name = if field.contains('.') {
        format!("{option} ({field})")
    } else {
        option
    };
    if let Some(rest) = problem.detail.strip_prefix(&field) {
        problem.detail = format!("{name}{rest}");
    }
    problem.field = Some(name);
}

/// Returns the option that sets `field`. An option matches by its clap ID, which is the name of its struct field, or
/// by its long name.
fn option_for(field: &str, command: &Command, matches: &ArgMatches) -> Option<String> {
    let id = field.split(['[', '.']).next()?.to_lowercase();
    let long = id.replace('_', "-");
    let argument = command
        .get_arguments()
        .find(|argument| argument.get_id() == &id || argument.get_long() == Some(&long))?;
    let is_given = |id: &str| matches.try_contains_id(id).unwrap_or(false);
    let is_from_file = is_given("file") && !is_given(argument.get_id().as_str());
    if is_from_file {
        return None;
    }

    Some(format!("--{}", argument.get_long()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the message for a 422 response about `field` to the command `line`.
    fn message(line: &str, field: &str) -> String {
        let problem = Problem::field(field, format!("{field} is invalid"));
        let mut root = crate::cli::command();
        let matches = root.try_get_matches_from_mut(line.split(' ')).unwrap();
        name_options(Error::Rejected(problem).into(), &root, &matches).to_string()
    }

    #[test]
    fn errors_name_the_option_that_sets_the_field() {
        for (field, expected) in [
            ("countries[0]", "--country"),
            ("audience", "--to"),
            ("external_id", "--external-id"),
            ("Idempotency-Key", "--idempotency-key"),
            ("indicators[2].value", "--indicator (indicators[2].value)"),
            ("source_status", "source_status"),
        ] {
            assert_eq!(
                message("vatra alert publish", field),
                format!("{expected} is invalid (HTTP 422)")
            );
        }
    }

    #[test]
    fn global_options_are_not_blamed_for_a_field_of_the_same_name() {
        assert_eq!(
            message("vatra subscription add siem --for nobody", "token"),
            "token is invalid (HTTP 422)"
        );
    }

    #[test]
    fn fields_from_a_file_keep_their_names() {
        let line = "vatra alert publish --file alert.json --title T";
        assert_eq!(
            message(line, "countries[0]"),
            "countries[0] is invalid (HTTP 422)"
        );
        assert_eq!(message(line, "title"), "--title is invalid (HTTP 422)");
    }

    #[test]
    fn rejection_shows_detail_status_and_remedy() {
        let error =
            Error::Rejected(Problem::field("title", "title is too long").with_remedy("shorten it"));
        assert_eq!(error.to_string(), "title is too long (HTTP 422)");
        assert_eq!(for_error(&error).as_deref(), Some("shorten it"));
    }

    #[test]
    fn remedies_name_options() {
        assert_eq!(
            cli_remedy("restart with from=start"),
            "restart with --from-start"
        );
        assert_eq!(
            cli_remedy("take it over with \"takes_over\": 7"),
            "take it over with --take-over"
        );
        assert_eq!(cli_remedy("choose another name"), "choose another name");
    }
}
