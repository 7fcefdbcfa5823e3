//! Selection of the target node, by directory or by URL and token.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::{ArgMatches, Args};
use vatra_api_types::routes::Live;
use vatra_client::blocking::wait;
use vatra_client::{Config, Error};
use vatra_config::{ADMIN_TOKEN_FILE, CONFIG_FILE, ConfigFile, HELPER_TOKEN_FILE};

use super::api::{Api, IO_TIMEOUT, TlsArgs};
use super::exit::usage;

/// Global options that select a node and the output format.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Node and output")]
pub(crate) struct Target {
    /// Node directory. The API address is read from its node.toml and the token from its admin.token. Without this
    /// option, --api and VATRA_API, commands that only call the API use the only node in /var/lib/vatra.
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// URL of the node's API, such as http://127.0.0.1:4101 (https:// for TLS). Overrides --dir, which overrides the
    /// VATRA_API environment variable.
    #[arg(long, global = true, value_name = "URL")]
    pub(crate) api: Option<String>,
    /// API token. Overrides the admin.token in --dir, which overrides the VATRA_TOKEN environment variable. Prefer the
    /// variable, because arguments are visible in the process list.
    #[arg(long, global = true, value_name = "TOKEN")]
    // Tokens are URL-safe base64, so one in 64 starts with a hyphen.
    #[arg(allow_hyphen_values = true)]
    pub(crate) token: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
    /// Print JSON instead of text.
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

/// Maximum size of a token file in bytes.
const TOKEN_BYTES_MAX: u64 = 4096;
/// The parent of the node directories that the systemd unit runs.
pub(super) const NODES_DIR: &str = "/var/lib/vatra";

impl Target {
    /// Selects the node in `dir`, as `--dir` does.
    pub(crate) fn for_directory(dir: &Path) -> Target {
        Target {
            dir: Some(dir.to_owned()),
            ..Target::default()
        }
    }

    /// Selects the node that [`default_directory`] has found.
    pub(super) fn use_default(&mut self, dir: PathBuf) -> anyhow::Result<()> {
        self.dir = Some(dir);

        // Whoever has set a token must not act with the admin token of a directory that they did not name.
        if self.token.is_none() && std::env::var_os("VATRA_TOKEN").is_some() {
            let token = env_var("VATRA_TOKEN")?;
            self.token =
                Some(token.ok_or_else(|| {
                    usage("VATRA_TOKEN is empty; set it to a token, or unset it")
                })?);
        }

        Ok(())
    }

    /// Returns a client for the selected node, with the default timeout. Sends no request.
    pub(crate) fn connect(&self) -> anyhow::Result<Api> {
        self.connect_with_timeout(IO_TIMEOUT)
    }

    /// Like `connect`, but with the given timeout for each read.
    pub(crate) fn connect_with_timeout(&self, io_timeout: Duration) -> anyhow::Result<Api> {
        let url = self.url()?;
        self.tls
            .check(&url, self.api.is_none() && self.dir.is_some())?;

        Api::new(&url, self.token()?.as_deref(), io_timeout, &self.tls)
    }

    /// Returns a client that fails over between the selected addresses, which commas separate. Sends no request.
    pub(crate) fn connect_to_site(&self) -> anyhow::Result<Api> {
        let list = self.url()?;
        let urls = Vec::from_iter(list.split(',').map(str::trim));
        for url in &urls {
            self.tls
                .check(url, self.api.is_none() && self.dir.is_some())?;
        }

        let timeout = Config::default().read_timeout;
        Api::for_nodes(&urls, self.token()?.as_deref(), timeout, &self.tls)
    }

    /// Returns the token from `--token`, `--dir` or `VATRA_TOKEN`, in that order of precedence.
    fn token(&self) -> anyhow::Result<Option<String>> {
        let token = match (&self.token, &self.dir) {
            (Some(token), _) => Some(token.trim().to_owned()),
            (None, Some(dir)) => match read_token(&dir.join(ADMIN_TOKEN_FILE)) {
                Ok(token) => Some(token),
                // Operators are expected to delete `admin.token` once the token is stored elsewhere.
                Err(error) => {
                    let is_deleted = error
                        .downcast_ref()
                        .is_some_and(|io: &io::Error| io.kind() == ErrorKind::NotFound);
                    let mut token = env_var("VATRA_TOKEN")?;
                    if token.is_none() && is_deleted {
                        token = self.helper_token();
                    }
                    Some(token.ok_or(error)?)
                }
            },
            (None, None) => env_var("VATRA_TOKEN")?,
        };
        Ok(token)
    }

    /// Returns a client for the API at `url`, with the token in `token_file`, or else that of `--token` or `VATRA_TOKEN`.
    pub(crate) fn connect_to(
        &self,
        url: &str,
        token_file: Option<&Path>,
        io_timeout: Duration,
    ) -> anyhow::Result<Api> {
        let token = match (token_file, &self.token) {
            // The error of `read_token` suggests `VATRA_TOKEN`, which a named file overrides.
            (Some(path), _) if !path.exists() => {
                return Err(usage(format!(
                    "the token file {} for {url} does not exist; save the output of `vatra token add` in it",
                    path.display()
                )));
            }
            (Some(path), _) => read_token(path)?,
            (None, Some(token)) => token.trim().to_owned(),
            (None, None) => env_var("VATRA_TOKEN")?.ok_or_else(|| {
                usage(format!(
                    "no token for {url}; write {url}=TOKEN_FILE, or set VATRA_TOKEN"
                ))
            })?,
        };
        Api::new(url, Some(&token), io_timeout, &self.tls)
    }

    /// Sends a maintenance request with `api`. If the node rejects its token, for example because the site has revoked
    /// it, repeats the request with the node's helper token, unless `--token` was given.
    pub(crate) fn maintain<T>(
        &self,
        api: &Api,
        send: impl Fn(&Api) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let result = send(api);
        let is_denied = matches!(&result, Err(Error::Rejected(problem)) if matches!(problem.status.as_u16(), 401 | 403));
        if is_denied
            && self.token.is_none()
            && let Some(token) = self.helper_token()
        {
            return send(&api.with_other_token(&token)?);
        }

        result
    }

    /// Returns the token that the running node has written for health checks and maintenance.
    fn helper_token(&self) -> Option<String> {
        if self.api.is_some() {
            return None;
        }

        let dir = self.dir.as_ref()?;
        read_token(&dir.join(HELPER_TOKEN_FILE)).ok()
    }

    /// Returns an unauthenticated client for the selected node.
    pub(crate) fn connect_without_token(&self) -> anyhow::Result<Api> {
        Api::new(&self.url()?, None, IO_TIMEOUT, &self.tls)
    }

    /// Returns whether a server responds at the node's API address.
    pub(crate) fn is_responding(&self) -> bool {
        let api = self.connect_without_token();
        api.is_ok_and(|api| !matches!(wait(api.download(Live {})), Err(Error::Unreachable { .. })))
    }

    /// Returns the API URL from `--api`, `--dir` or `VATRA_API`, in that order of precedence.
    fn url(&self) -> anyhow::Result<String> {
        match (&self.api, &self.dir) {
            (Some(url), _) => Ok(url.clone()),
            (None, Some(dir)) => api_url_of(dir),
            (None, None) => env_var("VATRA_API")?.ok_or_else(|| {
                usage("no node selected; use --dir DIR, or --api URL --token TOKEN")
            }),
        }
    }

    /// Returns whether `--dir` or `--api` selects a node, for commands that also work without one.
    pub(crate) fn is_selected(&self) -> bool {
        self.dir.is_some() || self.api.is_some()
    }

    /// Returns `--dir`, for commands that need the node's files. Returns a usage error if the option is not set.
    pub(crate) fn directory(&self) -> anyhow::Result<&Path> {
        self.dir.as_deref().ok_or_else(|| {
            usage("this command requires a node directory; specify it with --dir DIR")
        })
    }
}

/// Returns the directory of this host's only installed node, if the command selects no node and only calls the API.
pub(super) fn default_directory(matches: &ArgMatches) -> Option<PathBuf> {
    let (command, inner) = matches.subcommand()?;
    let only_calls_api = match command {
        "alert" | "audience" | "console" | "contact" | "digest" | "doctor" | "duty" | "erase"
        | "exercise" | "inbox" | "link" | "quarantine" | "search" | "sink" | "source"
        | "status" | "subscription" | "tail" => true,
        "bundle" => inner.subcommand_name() != Some("inspect"),
        "node" => inner.subcommand_name() == Some("reload"),
        _ => false,
    };

    // An empty variable counts too, because a script that meant another node must not reach this one.
    let is_selected = matches.contains_id("dir")
        || matches.contains_id("api")
        || std::env::var_os("VATRA_API").is_some();
    if is_selected || !only_calls_api {
        return None;
    }

    only_node_in(Path::new(NODES_DIR))
}

fn only_node_in(parent: &Path) -> Option<PathBuf> {
    let entries = fs::read_dir(parent).ok()?.flatten();
    let mut nodes = entries
        .map(|entry| entry.path())
        .filter(|dir| dir.join(CONFIG_FILE).exists());

    let first = nodes.next()?;
    nodes.next().is_none().then_some(first)
}

/// Returns the trimmed value of an environment variable, treating an empty value as unset.
fn env_var(name: &str) -> anyhow::Result<Option<String>> {
    match std::env::var(name) {
        Ok(text) if text.trim().is_empty() => Ok(None),
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(std::env::VarError::NotPresent) => Ok(None),
        Err(std::env::VarError::NotUnicode(_)) => Err(usage(format!("{name} is not valid UTF-8"))),
    }
}

fn api_url_of(dir: &Path) -> anyhow::Result<String> {
    let listen = ConfigFile::read(dir)?.api_listen()?;
    Ok(format!("http://{}", connect_address(listen)))
}

/// Returns the address to connect to for `listen`, replacing a wildcard address with loopback.
fn connect_address(listen: SocketAddr) -> SocketAddr {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port())
}

fn read_token(path: &Path) -> anyhow::Result<String> {
    let metadata = fs::metadata(path).with_context(|| {
        format!(
            "no API token for this node: {} is missing or inaccessible; set VATRA_TOKEN",
            path.display()
        )
    })?;
    let size = metadata.len();
    anyhow::ensure!(
        size <= TOKEN_BYTES_MAX,
        "token file {} is {size} bytes, which exceeds the limit of {TOKEN_BYTES_MAX}",
        path.display()
    );

    let text = vatra_config::read_text_file(path, TOKEN_BYTES_MAX as usize)
        .with_context(|| format!("failed to read token file {}", path.display()))?;
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::connect_address;

    #[test]
    fn wildcard_address_maps_to_loopback() {
        let cases = [
            ("0.0.0.0:4101", "127.0.0.1:4101"),
            ("[::]:4101", "[::1]:4101"),
            ("10.0.0.1:4101", "10.0.0.1:4101"),
        ];
        for (listen, expected) in cases {
            assert_eq!(
                connect_address(listen.parse().unwrap()).to_string(),
                expected
            );
        }
    }
}
