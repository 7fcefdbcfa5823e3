//! The handlers of the routes in [`vatra_api_types::routes`], one module per resource.

pub(crate) mod alerts;
pub(crate) mod attention;
pub(crate) mod bulk;
pub(crate) mod bundles;
pub(crate) mod claims;
pub(crate) mod contacts;
pub(crate) mod desk;
pub(crate) mod erasures;
pub(crate) mod exercises;
pub(crate) mod incidents;
pub(crate) mod indicators;
pub(crate) mod links;
pub(crate) mod login;
pub(crate) mod maintenance;
pub(crate) mod node;
pub(crate) mod outages;
mod pages;
pub(crate) mod quarantine;
mod records;
pub(crate) mod site;
pub(crate) mod sources;
pub(crate) mod streams;
pub(crate) mod submissions;
pub(crate) mod subscriptions;
