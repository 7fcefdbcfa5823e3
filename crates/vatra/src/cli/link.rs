//! `vatra link`: partition drills that cut and heal links.

use std::time::Duration;

use clap::{Args, Subcommand};
use vatra_api_types::limits::CUT_SECONDS_MAX;
use vatra_api_types::routes::{CutLinks, HealLinks};
use vatra_api_types::{CutRequest, CutTarget};
use vatra_protocol::MemberCode;

use super::exit::{Exit, usage};
use super::print::Printer;
use super::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum LinkCommand {
    /// Cut this node's links to some or all members until the duration expires or the links are healed.
    ///
    /// Alerts still travel through any node that stays linked, such as another node of this site. To partition a lab,
    /// use `vatra lab partition`.
    Cut(CutArgs),
    /// Heal all cut links immediately.
    Heal,
}

#[derive(Debug, Args)]
pub(crate) struct CutArgs {
    /// Member codes (comma-separated), or `all`.
    #[arg(value_name = "MEMBER[,MEMBER]|all")]
    members: String,
    /// Duration of the cut, such as 30s or 5m.
    #[arg(long = "for", value_name = "DURATION", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Reason for the drill, shown in the node's status.
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

/// Runs a `vatra link` subcommand.
pub(crate) fn run(
    command: LinkCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        LinkCommand::Cut(args) => {
            let body = cut_body(&args)?;
            let cut = target.connect()?.call(CutLinks { body })?;
            if out.is_json() {
                out.json(&cut)?;
            } else {
                out.line(&format!(
                    "cut links to {} for {}",
                    args.members,
                    humantime::format_duration(args.duration)
                ))?;
            }
        }
        LinkCommand::Heal => match target.connect()?.call(HealLinks {})? {
            healed if out.is_json() => out.json(&healed)?,
            _ => out.line("healed")?,
        },
    }

    Ok(Exit::Success)
}

fn cut_body(args: &CutArgs) -> anyhow::Result<CutRequest> {
    let members = if args.members == "all" {
        CutTarget::All
    } else {
        let codes: Result<Vec<MemberCode>, _> = args
            .members
            .split(',')
            .map(|code| code.trim().parse())
            .collect();
        CutTarget::Members(codes.map_err(|error| usage(error.to_string()))?)
    };

    let seconds = args.duration.as_secs();
    if !(1..=CUT_SECONDS_MAX).contains(&seconds) {
        let longest = humantime::format_duration(Duration::from_secs(CUT_SECONDS_MAX));
        return Err(usage(format!(
            "invalid --for {seconds}s: duration must be between 1s and {longest}"
        )));
    }

    Ok(CutRequest {
        members,
        nodes: Vec::new(),
        seconds,
        reason: args.reason.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(members: &str, seconds: u64) -> anyhow::Result<CutRequest> {
        let duration = Duration::from_secs(seconds);
        cut_body(&CutArgs {
            members: members.into(),
            duration,
            reason: "drill".into(),
        })
    }

    #[test]
    fn cut_body_validates_members_and_duration() {
        assert_eq!(
            body("all", 30).unwrap(),
            CutRequest {
                members: CutTarget::All,
                nodes: Vec::new(),
                seconds: 30,
                reason: "drill".into()
            }
        );

        let members = ["LT", "PL"].map(|code| code.parse().unwrap()).to_vec();
        assert_eq!(
            body("LT,PL", 5).unwrap().members,
            CutTarget::Members(members)
        );
        assert!(body("lt", 5).is_err());
        assert!(body("LT,", 5).is_err());
        assert!(body("LT", 0).is_err() && body("LT", 86_400).is_ok());

        let error = body("LT", 86_401).unwrap_err().to_string();
        assert_eq!(
            error,
            "invalid --for 86401s: duration must be between 1s and 1day"
        );
    }
}
