//! The options that `vatra alert import` and `vatra source add` share.

use clap::Args;
use vatra_protocol::Class;
use vatra_schema::enums::{Sector, Tlp};

use super::fields::enum_parser;

/// How imported items are labelled, filtered and completed.
#[derive(Debug, Args)]
pub(crate) struct ImportPolicy {
    /// TLP label for items that have none. Without this option, such items are rejected.
    #[arg(long, value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    pub(crate) unlabelled_tlp: Option<Tlp>,
    /// TLP label to use instead of a stricter one. This widens disclosure, so get the source's consent first.
    #[arg(long, value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    pub(crate) relabel_tlp: Option<Tlp>,
    /// Accept this unknown marking: the ID of a STIX marking definition, or a MISP tag. TLP labels and all other
    /// markings still apply. Repeat the option for several markings.
    #[arg(long = "accept-marking", value_name = "MARKING")]
    pub(crate) accepted_markings: Vec<String>,
    /// Also import MISP events that their source has not published. Without this option, they are skipped.
    #[arg(long)]
    pub(crate) include_unpublished: bool,
    /// Also import what MISP distributes to "this community only". Use it only if all recipients belong to that community.
    #[arg(long)]
    pub(crate) include_community: bool,
    /// Also change alerts that another source or a manual import has created.
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Sectors for items that specify none (comma-separated).
    #[arg(long = "sector", value_name = "SECTOR", value_delimiter = ',',
          value_parser = enum_parser(Sector::ALL, Sector::as_str))]
    pub(crate) sectors: Vec<Sector>,
    /// Priority class for items that specify none.
    #[arg(long)]
    pub(crate) class: Option<Class>,
}
