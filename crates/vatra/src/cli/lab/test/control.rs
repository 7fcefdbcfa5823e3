//! The control: a mirror that follows the site as the services do, and shows that a step can be passed.

use std::path::Path;

use anyhow::bail;
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use vatra_api_types::Filters;
use vatra_client::{Client, MirrorChange};

use super::federation::Account;
use super::proxy::Proxy;
use super::replica::{List, Replica};

pub(super) struct Control {
    pub(super) proxy: Proxy,
    state: watch::Receiver<State>,
}

#[derive(Default)]
struct State {
    alerts: List,
    /// The error that has ended the mirror.
    error: Option<String>,
}

impl Control {
    /// Runs the mirror until `runtime` is dropped. Its file is in `home`.
    pub(super) fn start(
        runtime: &Runtime,
        account: &Account,
        filters: &Filters,
        proxy: Proxy,
        home: &Path,
    ) -> anyhow::Result<Control> {
        let urls = Vec::from_iter(proxy.urls.iter().map(String::as_str));
        let client = Client::new(&urls, &account.token)?;
        let mirror = client.mirror(home.join("control.json"), filters.clone())?;
        let mut mirror = mirror.named(&account.name);

        let (sender, state) = watch::channel(State::default());
        runtime.spawn(async move {
            let apply = |change: MirrorChange<'_>| {
                sender.send_modify(|state| {
                    match change {
                        MirrorChange::Updated(alert) => state.alerts.insert(alert.id, json!(alert)),
                        MirrorChange::Removed(id) => state.alerts.remove(&id),
                    };
                });
            };

            let Err(error) = mirror.run(apply).await;
            sender.send_modify(|state| state.error = Some(error.to_string()));
        });

        Ok(Control { proxy, state })
    }

    /// Fails unless the mirror's copy equals `list`.
    pub(super) fn check(&self, list: &List) -> anyhow::Result<()> {
        let state = self.state.borrow();
        if let Some(error) = &state.error {
            bail!("the control mirror has stopped: {error}");
        }

        let mut replica = Replica::default();
        for alert in state.alerts.values() {
            replica.add(alert.clone())?;
        }

        match replica.differences(list).first() {
            Some(difference) => bail!("the control mirror {difference}"),
            None => Ok(()),
        }
    }
}
