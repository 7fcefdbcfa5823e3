//! The test's running lab: writes, lists and faults.
//!
//! Every operation waits until it has taken effect. An error therefore means that the lab is broken, not that it is slow.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, ensure};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use vatra_api_types::limits::PAGE_ITEMS_MAX;
use vatra_api_types::routes::{
    CreateAlert, ListAlerts, ListSubscriptions, PutSubscription, ReplaySubscription, ResolveAlert,
    RespondToAlert, UpdateAlert,
};
use vatra_api_types::{
    AlertListItem, ClosingBody, Endpoint, Filters, IdempotencyKey, IfMatch, ListParameters,
    PageLimit, ReplayBody, SubscriptionName, SubscriptionRequest,
};
use vatra_config::directory::random_token;
use vatra_config::{TokenConfig, TokenRole, default_may_address, layout};
use vatra_protocol::{RecordId, Sha256};
use vatra_schema::draft::{AlertPatch, ResponseDraft};
use vatra_schema::enums::Tlp;
use vatra_schema::view::AlertView;

use super::drafts::{Drafts, Sealing};
use super::replica::List;
use crate::cli::api::{Api, join_pages};
use crate::cli::lab::directory::Lab;
use crate::cli::lab::partition;
use crate::cli::lab::supervisor::Supervisor;
use crate::cli::verify::Partition;
use crate::cli::{input, token};

/// The index of the node that the services follow at first.
pub(super) const UA_1: usize = 0;
/// The index of its sibling.
pub(super) const UA_2: usize = 1;
/// The index of the other member's node that writes.
pub(super) const LT_1: usize = 2;
/// The nodes of the services' site.
pub(super) const SITE: [usize; 2] = [UA_1, UA_2];
pub(super) const ALL_NODES: [usize; 4] = [0, 1, 2, 3];

/// Maximum time for one operation of the lab, or for the control to follow it. The run is void after that.
const LAB_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// What an operator restores to a new disk.
const KEPT_FILES: [&str; 6] = [
    layout::CONFIG_FILE,
    layout::KEY_FILE,
    layout::CHARTER_FILE,
    layout::SEALING_DIR,
    layout::TOKENS_FILE,
    layout::ADMIN_TOKEN_FILE,
];

/// A subscriber's token, which both nodes of the site accept. Its subscription has the same name.
#[derive(Clone)]
pub(super) struct Account {
    pub(super) name: String,
    pub(super) token: String,
}

/// The alerts that one node has, whatever their status and label.
pub(super) type Views = BTreeMap<RecordId, AlertView>;

pub(super) struct Federation<'a> {
    lab: &'a Lab,
    pub(super) supervisor: Supervisor<'a>,
    drafts: Drafts,
    pub(super) filters: Filters,
    /// A token with the clearance of the services.
    reader_token: String,
}

impl Account {
    /// Creates the token at the site's nodes, which must not be running yet.
    pub(super) fn install(lab: &Lab, name: String) -> anyhow::Result<Account> {
        let token = random_token()?;
        let config = TokenConfig {
            name: name.clone(),
            sha256: Sha256::digest(&token),
            role: TokenRole::Subscriber,
            tlp: Tlp::Amber,
            may_address: default_may_address(TokenRole::Subscriber),
            exercises: false,
            created: Some(input::now()),
            expires: None,
        };

        for node in SITE {
            token::install(&config, &lab.nodes[node].location.dir)?;
        }
        Ok(Account { name, token })
    }
}

impl<'a> Federation<'a> {
    /// Starts the nodes. Lists are read with the token of `reader`.
    pub(super) fn start(
        lab: &'a Lab,
        drafts: Drafts,
        filters: Filters,
        reader: &Account,
    ) -> anyhow::Result<Federation<'a>> {
        Ok(Federation {
            lab,
            supervisor: Supervisor::start(lab)?,
            drafts,
            filters,
            reader_token: reader.token.clone(),
        })
    }

    /// Repeats `attempt` until it succeeds. Fails after [`LAB_TIMEOUT`], on Ctrl-C, if a node has exited, or if one has
    /// refused a request for good.
    pub(super) fn wait_for<T>(
        &mut self,
        mut attempt: impl FnMut(&Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let started = Instant::now();
        loop {
            self.supervisor.ensure_running()?;
            let error = match attempt(self) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };

            let refusal = error.downcast_ref::<vatra_client::Error>();
            if refusal.is_some_and(|it| !it.is_transient()) || started.elapsed() > LAB_TIMEOUT {
                return Err(error);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Sends an idempotent request to `node` as its administrator, with retries.
    pub(super) fn call<E: Endpoint<Response: DeserializeOwned>>(
        &mut self,
        node: usize,
        request: impl Fn() -> E,
    ) -> anyhow::Result<E::Response> {
        let node = &self.lab.nodes[node];
        self.wait_for(|_| Ok(node.api.call(request())?))
    }

    /// Publishes `count` alerts at `node`. The first is open, the second sealed, and so on.
    pub(super) fn publish(&mut self, node: usize, count: usize) -> anyhow::Result<Vec<RecordId>> {
        let mut ids = Vec::new();
        for sealing in [Sealing::Open, Sealing::Sealed].iter().cycle().take(count) {
            let (draft, key) = self.drafts.next_alert(*sealing)?;
            let written = self.call(node, || CreateAlert {
                key: Some(IdempotencyKey(key.clone())),
                republish: false,
                body: draft.clone(),
            })?;
            ids.push(written.id);
        }

        Ok(ids)
    }

    /// Gives each of `alerts` a new title.
    pub(super) fn edit(&mut self, node: usize, alerts: &[RecordId]) -> anyhow::Result<()> {
        for &id in alerts {
            let title = self.drafts.next_title();
            self.update(node, id, json!({"title": title}))?;
        }
        Ok(())
    }

    /// Raises the label of a sealed alert above the clearance of the services.
    pub(super) fn restrict(&mut self, node: usize, id: RecordId) -> anyhow::Result<()> {
        self.update(node, id, json!({"tlp": Tlp::Red}))
    }

    pub(super) fn resolve(&mut self, node: usize, id: RecordId) -> anyhow::Result<()> {
        self.call(node, || ResolveAlert {
            id,
            if_match: IfMatch::default(),
            body: ClosingBody { reason: None },
        })?;
        Ok(())
    }

    /// Acknowledges each of `alerts` for the member of `node`. That causes an event without changing the title.
    pub(super) fn respond(&mut self, node: usize, alerts: &[RecordId]) -> anyhow::Result<()> {
        let fields = json!({"acknowledged": {"by": "Lab test"}});
        let body = ResponseDraft::from_json(fields.to_string().as_bytes())?;

        for &id in alerts {
            self.call(node, || RespondToAlert {
                id,
                if_match: IfMatch::default(),
                body: body.clone(),
            })?;
        }
        Ok(())
    }

    fn update(&mut self, node: usize, id: RecordId, fields: Value) -> anyhow::Result<()> {
        let body = AlertPatch::from_json(fields.to_string().as_bytes())?;
        self.call(node, || UpdateAlert {
            id,
            if_match: IfMatch::default(),
            body: body.clone(),
        })?;
        Ok(())
    }

    /// Returns what a service that follows `node` must hold. Sends no retry.
    pub(super) fn list(&self, node: usize) -> anyhow::Result<List> {
        let api = self.lab.nodes[node]
            .api
            .with_other_token(&self.reader_token)?;
        let alerts = read_list(&api, &self.filters)?.into_iter();
        Ok(alerts
            .map(|it| (it.alert.view.id, json!(it.alert)))
            .collect())
    }

    /// Returns all alerts of `node`. Sends no retry.
    pub(super) fn views(&self, node: usize) -> anyhow::Result<Views> {
        let alerts = read_list(&self.lab.nodes[node].api, &Filters::default())?.into_iter();
        Ok(alerts.map(|it| (it.alert.view.id, it.alert.view)).collect())
    }

    /// Waits until `nodes` have the same alerts, and returns them.
    pub(super) fn converge(&mut self, nodes: &[usize]) -> anyhow::Result<Views> {
        self.wait_for(|federation| {
            let first = federation.views(nodes[0])?;
            for &node in &nodes[1..] {
                let [one, other] = [nodes[0], node].map(|it| federation.lab.nodes[it].name());
                ensure!(
                    federation.views(node)? == first,
                    "{one} and {other} do not converge"
                );
            }
            Ok(first)
        })
    }

    /// Adds a subscription from the start for each of `accounts`, and waits until both nodes have them.
    pub(super) fn subscribe(&mut self, accounts: &[String]) -> anyhow::Result<()> {
        let conditions = self.filters.0.iter();
        let filter = Vec::from_iter(conditions.map(|(name, value)| format!("{name}={value}")));

        for name in accounts {
            self.call(UA_1, || PutSubscription {
                name: SubscriptionName(name.clone()),
                body: SubscriptionRequest {
                    filter: filter.clone(),
                    token: Some(name.clone()),
                    from_start: true,
                    ..SubscriptionRequest::default()
                },
            })?;
        }

        self.converge_subscriptions()
    }

    /// Waits until both nodes have the same subscriptions and places. No subscriber may be connected.
    fn converge_subscriptions(&mut self) -> anyhow::Result<()> {
        let lab = self.lab;
        let places = |node: usize| -> anyhow::Result<_> {
            let items = lab.nodes[node].api.call(ListSubscriptions {})?.items;
            Ok(Vec::from_iter(
                items.into_iter().map(|it| (it.name, it.cursor)),
            ))
        };

        self.wait_for(|_| {
            let is_equal = places(UA_1)? == places(UA_2)?;
            ensure!(is_equal, "the site's nodes have different subscriptions");
            Ok(())
        })
    }

    /// Replays all subscriptions from the start, including those that the services have created for themselves.
    pub(super) fn replay(&mut self) -> anyhow::Result<()> {
        for subscription in self.call(UA_1, || ListSubscriptions {})?.items {
            self.call(UA_1, || ReplaySubscription {
                name: SubscriptionName(subscription.name.clone()),
                body: ReplayBody { since: None },
            })?;
        }
        self.converge_subscriptions()
    }

    /// Cuts the links between the nodes of `group` and all others.
    pub(super) fn separate(&mut self, group: &[usize]) -> anyhow::Result<()> {
        let names = |is_inside: bool| {
            let nodes = ALL_NODES
                .iter()
                .filter(|it| group.contains(it) == is_inside);
            Vec::from_iter(nodes.map(|&it| self.lab.nodes[it].name().to_owned()))
        };

        self.set_partition(Some(&Partition {
            groups: vec![names(true), names(false)],
            since: input::now(),
        }))
    }

    /// Ends the partition, and waits until all nodes have the same alerts.
    pub(super) fn heal(&mut self) -> anyhow::Result<Views> {
        self.set_partition(None)?;
        self.converge(&ALL_NODES)
    }

    fn set_partition(&mut self, partition: Option<&Partition>) -> anyhow::Result<()> {
        self.wait_for(|federation| {
            let failed = partition::set(federation.lab, partition)?;
            ensure!(failed.is_empty(), "{} did not respond", failed.join(", "));
            Ok(())
        })
    }

    /// Kills both nodes of the site, and starts them again with nothing but their configuration and keys.
    pub(super) fn wipe_site(&mut self) -> anyhow::Result<()> {
        let nodes = SITE.map(|index| &self.lab.nodes[index]);
        for node in nodes {
            self.supervisor.kill(node)?;

            for file in fs::read_dir(&node.location.dir)? {
                let path = file?.path();
                let removed = match path {
                    _ if KEPT_FILES.iter().any(|name| path.ends_with(name)) => Ok(()),
                    _ if path.is_dir() => fs::remove_dir_all(&path),
                    _ => fs::remove_file(&path),
                };
                removed.with_context(|| format!("failed to delete {}", path.display()))?;
            }
        }

        self.supervisor.start_nodes(nodes)
    }
}

fn read_list(api: &Api, filters: &Filters) -> Result<Vec<AlertListItem>, vatra_client::Error> {
    let page = join_pages(None, usize::MAX, |cursor, _| {
        let query = ListParameters {
            limit: Some(PageLimit(PAGE_ITEMS_MAX)),
            cursor,
            filters: filters.clone(),
            ..ListParameters::default()
        };
        api.call(ListAlerts { query })
    })?;
    Ok(page.items)
}
