//! Implementation of the verbs that act on a machine.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::process::Signal;
use vatra_sim::disk::corruption::INDEX;
use vatra_sim::scenario::format::mesh::Version;
use vatra_sim::scenario::format::quantity::{Share, Span};
use vatra_sim::scenario::format::selector::Label;
use vatra_sim::scenario::format::verbs::{Action, Damage, DiskFault, Rows, Scope, Unsynced};
use vatra_sim::scenario::network::FaultId;
use vatra_store::engine::{Batch, Direction, EngineError, KeyRange};
use vatra_store::{OpenError, OpenOptions, Space, Store};

use super::history::Event;
use super::machine::{Fault, Machine};
use super::run::Run;
use crate::lab::system::{command, execute};

fn label(name: &Option<Label>) -> &str {
    name.as_ref().map_or("", |name| &name.0)
}

impl Machine {
    /// Starts a step on this machine, and returns whether it has had an effect already.
    pub(super) fn perform(
        &self,
        run: &Run,
        fault_id: FaultId,
        action: &Action,
    ) -> anyhow::Result<bool> {
        let federation = &run.federation;
        let is_member = self.state().is_member;
        let activate = || {
            let fault = Fault {
                action: action.clone(),
                since: run.now(),
                affected_before: self.affected_requests(action).unwrap_or(0),
                has_moved_clock: false,
            };
            self.change_faults(run, |faults| drop(faults.insert(fault_id, fault)))
        };

        let (counter, took_effect) = match action {
            Action::Kill { .. } => ("kills", self.kill(run)?),
            Action::Stop { .. } => ("kills", self.stop(run)?),
            Action::Start { .. } | Action::PowerOn { .. } => {
                let was_down = is_member && !self.is_running();
                self.start(run)?;
                return Ok(was_down);
            }
            Action::Pause { .. } => {
                activate()?;
                ("pauses", self.is_running())
            }
            Action::Unplug { .. } | Action::Clock { .. } => {
                activate()?;
                return Ok(false);
            }
            Action::Byz { .. } => {
                activate()?;
                ("hostile_acts", true)
            }
            Action::Cpu { .. } | Action::Memory { .. } | Action::Fds { .. } => {
                activate()?;
                ("limited", true)
            }
            Action::Subscriber { .. } | Action::Webhook { .. } => {
                activate()?;
                ("bad_readers", true)
            }
            Action::Disk { fault, .. } => {
                self.state().may_not_open |= *fault == DiskFault::Flip;
                activate()?;
                ("lies", *fault == DiskFault::Lie)
            }
            Action::Maintenance { period, scope, .. } => {
                ("windows", self.announce_window(run, period.low, *scope))
            }
            Action::PowerLoss { keep, .. } => ("power_losses", self.cut_power(run, *keep)?),
            Action::Upgrade { version, .. } => {
                self.stop(run)?;
                let is_previous = *version == Version::Previous;
                let was_previous = std::mem::replace(&mut self.state().runs_previous, is_previous);
                self.start(run)?;
                ("upgrades", was_previous != is_previous)
            }
            Action::Join { .. } if !is_member => {
                self.mount()?;
                federation.join(run, self)?;
                self.state().is_member = true;
                self.start(run)?;
                ("joined", true)
            }
            Action::Leave { .. } if is_member => {
                self.retire(run)?;
                federation.leave(run, self)?;
                ("left", true)
            }
            Action::Revoke { .. } if is_member => {
                // An honest node stops when it is revoked; a node with a stolen key keeps running.
                self.state().is_member = false;
                if !run.scenario.mesh.byzantine.contains(&self.name) {
                    self.stop(run)?;
                }
                federation.revoke(run, self)?;
                ("revoked", true)
            }
            Action::RotateKey { .. } if self.is_running() => {
                self.stop(run)?;
                let rotated = federation.rotate_key(self);
                if let Err(error) = &rotated {
                    run.note(format!("{} keeps its key: {error:#}", self.name));
                }
                self.start(run)?;
                ("rotated_keys", rotated.is_ok())
            }
            Action::Erase { alerts, .. } => {
                let count = self.erase(run, alerts.map_or(1, |count| count.0 as usize));
                return Ok(count > 0);
            }
            Action::ReplaceRoot { .. } if is_member => {
                self.stop(run)?;
                federation.replace_root(run, self)?;
                self.start(run)?;
                ("replaced_roots", true)
            }
            _ => {
                self.mount()?;
                return self.perform_on_files(run, action);
            }
        };
        run.count(counter, took_effect.into());

        // The effect of a lasting fault is observed while it lasts.
        Ok(took_effect && !self.state().faults.contains_key(&fault_id))
    }

    fn perform_on_files(&self, run: &Run, action: &Action) -> anyhow::Result<bool> {
        let vatra = |arguments: String| self.vatra(run, &arguments).map(drop);
        let artifact = |kind: &str, name| format!("{kind}-{}-{}", self.name, label(name));
        let work = &run.federation.work;
        let store = self.dir.join("store");
        let remove = |name: &str| execute(command("rm -rf").arg(work.join(name)));
        match action {
            Action::SnapshotDisk { name, .. } => {
                self.copy(run, "store", &work.join(artifact("snapshot", name)))?;
                return Ok(true);
            }
            Action::Backup { name, .. } => {
                let backup = artifact("backup", name);
                remove(&backup)?;
                vatra(format!("node backup --to {backup}"))?;
                return Ok(true);
            }
            Action::Bundle { name, .. } if self.is_running() => {
                let file = format!("bundle-{}", label(name));
                remove(&file)?;

                // The importer may run version 0.4.0, which neither reads the default encryption nor has this option.
                vatra(format!("bundle export {file} --unencrypted"))
                    .or_else(|_| vatra(format!("bundle export {file}")))?;
                return Ok(true);
            }
            Action::Import {
                damage,
                name,
                times,
                ..
            } if self.is_running() => {
                let Ok(bundle) = fs::read(work.join(format!("bundle-{}", label(name)))) else {
                    return Ok(false);
                };

                for _ in 0..times.map_or(1, |times| times.0) {
                    self.import(run, bundle.clone(), *damage)?;
                }
                return Ok(true);
            }
            Action::Clone { .. } => return self.start_clone(run),
            Action::RestoreDisk { name, .. } if work.join(artifact("snapshot", name)).exists() => {
                self.kill(run)?;
                fs::remove_dir_all(&store)?;
                execute(
                    command("cp -a")
                        .args([&work.join(artifact("snapshot", name)).join("store"), &store]),
                )?;
                run.count("restored_disks", 1);
            }
            Action::Restore { name, .. } if work.join(artifact("backup", name)).exists() => {
                self.stop(run)?;
                vatra(format!("node restore --from {}", artifact("backup", name)))?;
                run.count("restored_disks", 1);
            }
            Action::WipeDisk { .. } => {
                run.count("wiped_disks", store.exists().into());
                self.wipe(run)?;
            }
            Action::Truncate { share, .. } if store.exists() => {
                self.kill(run)?;
                let file = fs::File::options()
                    .write(true)
                    .open(store.join("store.redb"))?;
                let removed = share.map_or(100_000, |share| share.0);
                let kept_bytes = file.metadata()?.len() * (Share::MAX.0 - removed) / Share::MAX.0;
                file.set_len(kept_bytes)?;
                self.state().may_not_open = true;
            }
            Action::Bitflip { count, rows, .. } if store.exists() => {
                let ran = self.stop(run)?;
                let flipped = self.flip(run, count.map_or(1, |count| count.0 as usize), *rows)?;
                // The fault lasts until the node has detected the corrupt rows and has refetched them or restarted to
                // rebuild its store.
                self.state().disk_healed = Some(Instant::now() + Duration::from_secs(4));
                if *rows != Some(Rows::Index) {
                    run.record(Event::Destroyed { node: self.index });
                }
                if ran {
                    self.start(run)?;
                }
                return Ok(flipped > 0);
            }
            // The step's precondition does not hold, so it has no effect.
            _ => return Ok(false),
        }

        run.record(Event::Destroyed { node: self.index });

        // Files written by the harness must survive a later power loss.
        execute(command("sync -f").arg(&self.dir))?;
        Ok(true)
    }

    /// Opens a maintenance window. Returns `false` if the node is disturbed, or does not confirm it.
    fn announce_window(&self, run: &Run, period: Span, scope: Option<Scope>) -> bool {
        if self.state().undisturbed().is_none() {
            return false;
        }

        let seconds = period.0.div_ceil(1_000_000).max(1);
        let scope = scope.unwrap_or(Scope::Node);
        let body = serde_json::json!({"scope": scope, "seconds": seconds, "reason": "chaos"});
        let response = self.client.post("/api/v1/maintenance", &body);

        // The window may be open although the response is lost.
        run.record(Event::Announced {
            node: self.index,
            until: run.now() + seconds * 1_000_000,
        });
        response.is_ok_and(|it| it.status == 200)
    }

    /// Starts this machine's clone on a copy of its store. Returns `false` if there is no clone or it is already running.
    fn start_clone(&self, run: &Run) -> anyhow::Result<bool> {
        let Some(copy) = self.clone_machine(run) else {
            return Ok(false);
        };
        if copy.is_running() {
            return Ok(false);
        }

        let snapshot = run.federation.work.join(&copy.name);
        self.copy(run, "store fence", &snapshot)?;
        copy.wipe(run)?;
        execute(
            command("cp -a store fence")
                .arg(&copy.dir)
                .current_dir(&snapshot),
        )?;

        copy.state().is_member = true;
        run.count("clones", 1);
        copy.start(run)?;
        Ok(true)
    }

    /// Returns the machine reserved for this machine's clone.
    pub(super) fn clone_machine<'r>(&self, run: &'r Run) -> Option<&'r Machine> {
        run.machines
            .iter()
            .find(|other| other.original == self.index && other.index != self.index)
    }

    /// Stops the node permanently.
    pub(super) fn retire(&self, run: &Run) -> anyhow::Result<()> {
        self.state().is_member = false;
        self.stop(run).map(drop)
    }

    fn cut_power(&self, run: &Run, keep: Option<Unsynced>) -> anyhow::Result<bool> {
        let disk = self
            .disk
            .as_ref()
            .context("a machine that loses power must have an emulated disk")?;
        let share = match keep {
            Some(Unsynced::Nothing) => Share(0),
            Some(Unsynced::All) => Share::MAX,
            Some(Unsynced::Torn) => Share(500_000),
            Some(Unsynced::Random) | None => Share(
                run.rng(&format!("{} {}", self.name, self.state().starts))
                    .below(Share::MAX.0),
            ),
        };

        // Clients keep writing until the power is cut, so that there is a flush to interrupt.
        self.state().is_losing_power = true;
        disk.cut_power(share)?;

        let ran = self.kill(run)?;
        self.state().is_losing_power = false;
        if disk.device.lock().faults.ignores_flushes {
            self.state().may_not_open = true;
            run.record(Event::Destroyed { node: self.index });
        }

        disk.unmount()?;
        Ok(ran)
    }

    /// Copies `files` while the process is suspended, like a snapshot of a virtual machine.
    fn copy(&self, run: &Run, files: &str, to: &Path) -> anyhow::Result<()> {
        execute(command("rm -rf").arg(to))?;
        fs::create_dir(to)?;
        self.signal(Signal::STOP);

        let copied = execute(
            command(&format!("cp -a {files}"))
                .arg(to)
                .current_dir(&self.dir),
        );
        copied.and(self.change_faults(run, |_| ()))
    }

    /// Flips one bit in each of `count` random rows without updating their checksums, and returns their number.
    ///
    /// Goes through the storage engine, because most bits of its file do not belong to any row.
    fn flip(&self, run: &Run, count: usize, rows: Option<Rows>) -> anyhow::Result<usize> {
        let (spaces, counter) = if rows == Some(Rows::Index) {
            (&INDEX[..], "index_flips")
        } else {
            (&[Space::Entries][..], "flips")
        };

        let store = match Store::open(&self.dir.join("store"), OpenOptions::default()) {
            Ok(store) => store,
            // An earlier fault has left a store that the node must rebuild at its next start.
            Err(OpenError::Engine {
                source: EngineError::Corrupt { .. },
                ..
            }) => return Ok(0),
            Err(error) => return Err(error.into()),
        };

        let mut all = Vec::new();
        let mut batch = Batch::new();
        let mut rng = run.rng(&format!("rot {}", self.state().starts));
        for space in spaces {
            store.engine().snapshot()?.scan(
                *space,
                KeyRange::ALL,
                Direction::Forward,
                &mut |key, value| {
                    all.push((*space, key.to_vec(), value.to_vec()));
                    ControlFlow::Continue(())
                },
            )?;
        }

        rng.shuffle(&mut all);
        for (space, key, mut value) in all.into_iter().take(count) {
            let byte = rng.below(value.len() as u64) as usize;
            value[byte] ^= 1 << rng.below(8);
            batch.put(space, &key, &value);
        }

        run.count(counter, batch.len() as u64);
        store.engine().commit(&batch)?;
        Ok(batch.len())
    }

    fn import(&self, run: &Run, mut bundle: Vec<u8>, damage: Option<Damage>) -> anyhow::Result<()> {
        let middle = bundle.len() / 2;
        match damage {
            Some(Damage::Truncated) => bundle.truncate(middle),
            Some(Damage::Flipped) => bundle[middle] ^= 1,
            Some(Damage::None) | None => {}
        }

        let response = self.client.send(
            vatra_client::reqwest::Method::POST,
            "/api/v1/bundle/import",
            "application/vnd.vatra.bundle",
            bundle,
        )?;
        let last: serde_json::Value =
            serde_json::from_str(response.text.lines().last().unwrap_or("null"))?;
        match last["result"]["new"].as_u64() {
            Some(0) => run.count("duplicate_imports", 1),
            Some(_) => run.count("imports", 1),
            None => run.note(format!("{} rejected the bundle", self.name)),
        }

        Ok(())
    }
}
