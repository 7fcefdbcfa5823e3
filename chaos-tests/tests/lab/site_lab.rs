//! A lab with one site of UA, some of whose nodes can be relay-only, and one running node of LT.

use std::fs;
use std::path::PathBuf;

use anyhow::Context;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Client, HttpResponse, Lab, LabConfig, elements, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

pub(crate) const SECONDS_MAX: u64 = 60;

pub(crate) struct SiteLab {
    pub(crate) lab: Lab,
    /// Number of UA's nodes, which is also the index of LT's running node.
    pub(crate) size: usize,
    /// The indexes of UA's nodes that are not relays.
    readers: Vec<usize>,
}

/// Returns an alert for the whole federation or, if `tlp` is restricted, for UA and LT.
pub(crate) fn alert(title: &str, tlp: &str) -> Value {
    let mut alert = json!({"kind": "threat", "title": title, "severity": "severe", "sectors": ["energy"], "tlp": tlp});
    if !matches!(tlp, "clear" | "green") {
        alert["audience"] = json!(["LT", "UA"]);
    }
    alert
}

/// Returns whether `receiver` has accepted an event that contains `marker`.
pub(crate) fn has_seen(receiver: &Receiver, marker: &str) -> bool {
    receiver.has(&[marker.to_owned()])
}

/// Adds or replaces a sink that sends whole records up to the label `tlp` to `receiver`.
pub(crate) fn put_sink(
    client: &Client,
    name: &str,
    receiver: &Receiver,
    tlp: &str,
) -> anyhow::Result<HttpResponse> {
    let mut sink = receiver.sink();
    sink["tlp"] = json!(tlp);
    sink["whole"] = json!(true);

    client.json(
        Method::PUT,
        &format!("/api/v1/subscriptions/{name}"),
        &json!({"sink": sink, "replace": true}),
    )
}

impl SiteLab {
    /// Starts a site of `size` nodes and one node of LT, and waits for the site's group.
    pub(crate) fn start(size: usize) -> anyhow::Result<SiteLab> {
        let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]).with_site_size(size))?;
        for index in 0..=size {
            lab.start(index)?;
        }

        SiteLab::form_group(lab, size)
    }

    /// Waits for the group of a site whose `size` nodes are already running in `lab`.
    pub(crate) fn form_group(lab: Lab, size: usize) -> anyhow::Result<SiteLab> {
        let site = SiteLab {
            lab,
            size,
            readers: (0..size).collect(),
        };
        site.wait_for_group()?;
        Ok(site)
    }

    /// Waits until all of the site's reading nodes are in one group with the full number of voters. Returns the leader.
    pub(crate) fn wait_for_group(&self) -> anyhow::Result<usize> {
        let size = self.readers.len();
        let mut leader = None;
        self.wait("the site's group", || {
            let groups: Vec<Value> = self
                .readers
                .iter()
                .map(|&index| Ok(self.client(index).status()?["site_group"].take()))
                .collect::<anyhow::Result<_>>()?;
            let members = groups[0]["members"]
                .as_array()
                .context("the status has no members")?;
            let voters = members
                .iter()
                .filter(|member| member["votes"] == true)
                .count();

            leader = members
                .iter()
                .position(|member| member["is_leader"] == true);

            let is_complete = members.len() == size && voters == size - (size + 1) % 2;
            Ok(leader.is_some() && is_complete && groups.iter().all(|group| *group == groups[0]))
        })?;
        Ok(self.readers[leader.context("the group has no leader")?])
    }

    pub(crate) fn wait(
        &self,
        description: &str,
        condition: impl FnMut() -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        self.lab
            .wait_until(SECONDS_MAX, description, condition)
            .map(drop)
    }

    pub(crate) fn client(&self, index: usize) -> &Client {
        self.lab.client(index)
    }

    /// Runs a command on a node and returns its output. `KEYS` stands for UA's key directory.
    pub(crate) fn run(&self, index: usize, command: &str) -> anyhow::Result<String> {
        let command = command.replace("KEYS", &self.lab.keys_of("ua"));
        Ok(self.lab.run(index, &command)?.stdout)
    }

    /// Creates a token on a node and returns a client that uses it.
    pub(crate) fn token(
        &self,
        index: usize,
        name: &str,
        role: &str,
        tlp: &str,
    ) -> anyhow::Result<Client> {
        let token = self.run(
            index,
            &format!("token add --name {name} --role {role} --tlp {tlp}"),
        )?;
        Ok(self.client(index).with_token(token.trim()))
    }

    /// Creates a token on the first of `nodes`, and installs its hash on the others. Returns a client for each node.
    pub(crate) fn token_on(
        &self,
        nodes: &[usize],
        name: &str,
        role: &str,
        tlp: &str,
    ) -> anyhow::Result<Vec<Client>> {
        let add = format!("token add --name {name} --role {role} --tlp {tlp}");
        let created: Value = serde_json::from_str(&self.run(nodes[0], &format!("{add} --json"))?)?;
        for &node in &nodes[1..] {
            self.run(
                node,
                &format!("{add} --sha256 {}", text(&created, "sha256")),
            )?;
        }

        let token = text(&created, "token");
        Ok(nodes
            .iter()
            .map(|&node| self.client(node).with_token(&token))
            .collect())
    }

    /// Removes a token, requires the command to report a partial success, and returns its warnings.
    pub(crate) fn remove_token_partially(
        &self,
        index: usize,
        name: &str,
    ) -> anyhow::Result<String> {
        let output = self.lab.cli(index).run(["token", "remove", name])?;
        Ok(output.expect_code(3)?.stderr)
    }

    pub(crate) fn path(&self, index: usize, name: &str) -> PathBuf {
        self.lab.node(index).dir().join(name)
    }

    /// Stops a node, calls `change`, and starts the node again.
    pub(crate) fn while_stopped(
        &mut self,
        index: usize,
        change: impl FnOnce(&SiteLab) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.lab.node_mut(index).stop()?;
        change(self)?;
        self.lab.start(index).map(drop)
    }

    /// Converts a node to a relay, which leaves the site's group.
    pub(crate) fn make_relay_only(&mut self, index: usize) -> anyhow::Result<()> {
        self.while_stopped(index, |site| {
            site.run(index, "node rotate-key --member KEYS --force --relay-only")
                .map(drop)
        })?;

        self.readers.retain(|reader| *reader != index);
        if !self.readers.is_empty() {
            self.wait_for_group()?;
        }
        Ok(())
    }

    /// Deletes everything from a stopped node's directory except its configuration and keys.
    pub(crate) fn replace_disk(&self, index: usize) -> anyhow::Result<()> {
        fs::remove_dir_all(self.path(index, "store"))?;
        let files = ["fence", "erasures", "site-state", "accepted-sinks"]
            .map(|name| self.path(index, name));
        Ok(files
            .iter()
            .filter(|path| path.exists())
            .try_for_each(fs::remove_file)?)
    }

    /// Backs up a running node to the new file `name`, and returns the command that restores the backup.
    pub(crate) fn back_up(&self, index: usize, name: &str) -> anyhow::Result<String> {
        let path = self.lab.dir().join(name).display().to_string();
        self.run(index, &format!("node backup --to {path}"))?;
        Ok(format!("node restore --from {path}"))
    }

    /// Adds or replaces a sink, retrying while the site has no quorum.
    pub(crate) fn add_sink(
        &self,
        client: &Client,
        name: &str,
        receiver: &Receiver,
        tlp: &str,
    ) -> anyhow::Result<()> {
        self.wait("the sink to be added", || {
            put_sink(client, name, receiver, tlp)?
                .expect_status(200)
                .map(|_| true)
        })
    }

    /// Returns the subscription `name` as a node lists it, or `null`.
    pub(crate) fn subscription(&self, index: usize, name: &str) -> anyhow::Result<Value> {
        let items = self.client(index).read("/api/v1/subscriptions")?["items"].take();
        Ok(elements(&items)
            .find(|item| item["name"] == name)
            .cloned()
            .unwrap_or_default())
    }

    /// Returns whether `vatra doctor` reports `code` on a node.
    pub(crate) fn reports(&self, index: usize, code: &str) -> anyhow::Result<bool> {
        Ok(self.client(index).finding(code)?.is_some())
    }

    /// Publishes an alert at LT and waits until `receiver` has it.
    pub(crate) fn deliver(
        &self,
        receiver: &Receiver,
        title: &str,
        tlp: &str,
    ) -> anyhow::Result<String> {
        let id = self.client(self.size).publish(&alert(title, tlp))?.id;
        self.wait(&format!("delivery of {title}"), || {
            Ok(has_seen(receiver, title))
        })?;
        Ok(id)
    }
}
