//! `vatra charter quota`: sets the storage quota in a draft.

use std::path::PathBuf;

use clap::Args;
use vatra_founding::CharterDraft;
use vatra_protocol::charter::Quota;

#[derive(Debug, Args)]
pub(crate) struct QuotaArgs {
    /// Charter draft file.
    draft: PathBuf,
    /// Quota of each member, in MiB, GiB or TiB. A new federation has 8GiB.
    #[arg(value_parser = parse_size)]
    size: u64,
    /// Share of each node key. Defaults to half of the member's quota.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    per_node: Option<u64>,
}

/// Updates the draft file and returns the new draft.
pub(super) fn run(args: &QuotaArgs) -> anyhow::Result<CharterDraft> {
    let mut draft = CharterDraft::read(&args.draft)?;
    let node_bytes = args
        .per_node
        .unwrap_or((args.size / 2).max(Quota::BYTES_MIN));
    draft.set_quota(Quota {
        member_bytes: args.size,
        node_bytes,
    })?;
    draft.replace(&args.draft)?;
    Ok(draft)
}

fn parse_size(text: &str) -> Result<u64, &'static str> {
    let size = [("MiB", 20), ("GiB", 30), ("TiB", 40)]
        .into_iter()
        .find_map(|(unit, shift)| {
            text.strip_suffix(unit)?
                .trim_end()
                .parse::<u64>()
                .ok()?
                .checked_mul(1 << shift)
        });
    size.ok_or("expected a whole number followed by MiB, GiB or TiB, such as 8GiB")
}
