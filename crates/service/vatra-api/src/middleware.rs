//! The checks and limits that apply to every request: authentication, CORS, resource pools, compression, auditing and metrics.

pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod body;
pub(crate) mod compression;
pub(crate) mod connections;
pub(crate) mod cookies;
pub(crate) mod cors;
pub(crate) mod login_codes;
pub(crate) mod metrics;
pub(crate) mod notifications;
pub(crate) mod oidc;
pub(crate) mod pool;
pub(crate) mod stream_memory;
