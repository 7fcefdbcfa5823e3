//! An emulated disk with a volatile write cache, under a real ext4 file system.
//!
//! This process serves the disk over NBD (with the protocol's "oldstyle" handshake). `nbdfuse` exposes it as a file,
//! and a loop device exposes that file as a block device. On power loss, each unflushed sector may be lost
//! independently.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use parking_lot::Mutex;
use vatra_sim::rng::SimRng;
use vatra_sim::scenario::format::quantity::{Share, Span};

use crate::lab::system::{Namespace, command, execute, poll_until};

const DISK_BYTES: u64 = 4 << 30;
const SECTOR_BYTES: usize = 512;
/// Time that a power loss waits for a flush, which is the most harmful moment to interrupt.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);
const READ: u16 = 0;
const WRITE: u16 = 1;
const FLUSH: u16 = 3;
const EIO: u32 = 5;

/// The active faults of a disk.
#[derive(Clone, Copy, Default)]
pub(super) struct Faults {
    /// Latency added to each flush.
    pub delay: Span,
    /// Fraction of writes and flushes that fail.
    pub errors: Share,
    /// Fraction of reads that return a flipped bit.
    pub flips: Share,
    /// Whether flushes are acknowledged without being performed.
    pub ignores_flushes: bool,
}

pub(super) struct Device {
    durable: File,
    /// Unflushed sectors, by byte offset.
    cache: BTreeMap<u64, Vec<u8>>,
    rng: SimRng,
    /// If set, the next flush causes a power loss that preserves this fraction of the cache.
    armed: Option<Share>,
    has_power: bool,
    /// Whether a request has failed since the last mount, which may have made the file system read-only.
    pub has_failed: bool,
    pub faults: Faults,
    pub counts: BTreeMap<&'static str, u64>,
}

impl Device {
    fn new(durable: File, rng: SimRng) -> Device {
        Device {
            durable,
            cache: Default::default(),
            rng,
            armed: None,
            has_power: true,
            has_failed: false,
            faults: Default::default(),
            counts: Default::default(),
        }
    }

    fn count(&mut self, name: &'static str, more: u64) {
        *self.counts.entry(name).or_default() += more;
    }

    /// Empties the cache. Each sector becomes durable with probability `share` and is lost otherwise.
    fn drain(&mut self, share: Share) -> io::Result<()> {
        let (kept, lost): (Vec<_>, Vec<_>) = std::mem::take(&mut self.cache)
            .into_iter()
            .partition(|_| self.rng.hits(share));
        self.count("lost_sectors", lost.len() as u64);
        self.count("lost_batches", u64::from(!lost.is_empty()));
        self.count(
            "torn_writes",
            u64::from(!lost.is_empty() && !kept.is_empty()),
        );

        for (offset, sector) in kept.iter() {
            self.durable.write_all_at(sector, *offset)?;
        }
        Ok(())
    }

    fn cut_power(&mut self) -> io::Result<()> {
        self.has_power = false;
        self.armed.take().map_or(Ok(()), |share| self.drain(share))
    }

    /// Executes one NBD request and returns `false` if it fails. Assumes whole sectors, which a loop device always
    /// requests.
    fn request(&mut self, kind: u16, offset: u64, bytes: &mut [u8]) -> io::Result<bool> {
        if kind == FLUSH && self.armed.is_some() && !self.cache.is_empty() {
            self.cut_power()?;
        }

        if !self.has_power || (kind != READ && self.rng.hits(self.faults.errors)) {
            self.count("write_errors", u64::from(self.has_power));
            self.has_failed = true;
            return Ok(false);
        }

        match kind {
            READ => {
                self.durable.read_exact_at(bytes, offset)?;
                for (at, sector) in self.cache.range(offset..offset + bytes.len() as u64) {
                    bytes[(at - offset) as usize..][..sector.len()].copy_from_slice(sector);
                }
                if self.rng.hits(self.faults.flips) {
                    bytes[self.rng.below(bytes.len() as u64) as usize] ^= 1 << self.rng.below(8);
                    self.count("flips", 1);
                }
            }
            WRITE => self.cache.extend(
                (offset..)
                    .step_by(SECTOR_BYTES)
                    .zip(bytes.chunks(SECTOR_BYTES).map(<[u8]>::to_vec)),
            ),
            _ if self.faults.ignores_flushes => {}
            _ => self.drain(Share::MAX)?,
        }

        self.count(
            "slow_syncs",
            u64::from(kind == FLUSH && self.faults.delay.0 > 0),
        );
        Ok(true)
    }
}

fn serve(mut client: UnixStream, device: &Mutex<Device>) -> io::Result<()> {
    const HAS_FLAGS_AND_FLUSHES: u32 = 0b101;

    let version = 0x0000_4202_8186_1253_u64.to_be_bytes();
    client.write_all(
        &[
            b"NBDMAGIC",
            &version,
            &DISK_BYTES.to_be_bytes(),
            &HAS_FLAGS_AND_FLUSHES.to_be_bytes()[..],
            &[0; 124],
        ]
        .concat(),
    )?;

    loop {
        let mut head = [0; 28];
        client.read_exact(&mut head)?;
        let number = |from: usize, to: usize| {
            head[from..to]
                .iter()
                .fold(0, |number, byte| number << 8 | u64::from(*byte))
        };
        let kind = number(6, 8) as u16;
        let cookie = &head[8..16];
        let offset = number(16, 24);

        let mut bytes = vec![0; number(24, 28) as usize];
        let delay = Duration::from_micros(device.lock().faults.delay.0);
        match kind {
            READ => {}
            WRITE => client.read_exact(&mut bytes)?,
            FLUSH => std::thread::sleep(delay),
            _ => return Ok(()),
        }

        let error = if device.lock().request(kind, offset, &mut bytes)? {
            0
        } else {
            EIO
        };
        let read = if kind == READ && error == 0 {
            &bytes[..]
        } else {
            &[]
        };
        client.write_all(
            &[
                &0x6744_6698_u32.to_be_bytes(),
                &error.to_be_bytes(),
                cookie,
                read,
            ]
            .concat(),
        )?;
    }
}

pub(super) struct Disk {
    /// Mount point. The disk's auxiliary files use the same path with different extensions.
    mount_point: PathBuf,
    /// Mount namespace of `nbdfuse`. It must not see the ext4 mount that it backs, or it would deadlock as the last
    /// process to release it.
    fuse_namespace: Arc<Namespace>,
    nbdfuse: Mutex<Option<Child>>,
    pub device: Arc<Mutex<Device>>,
}

impl Disk {
    /// Creates a disk that contains the files of the directory `mount_point` and will be mounted over it.
    pub(super) fn new(
        mount_point: &Path,
        fuse_namespace: Arc<Namespace>,
        rng: SimRng,
    ) -> anyhow::Result<Disk> {
        let image = File::create_new(mount_point.with_extension("image"))?;
        image.set_len(DISK_BYTES)?;
        execute(
            command("mkfs.ext4 -q -N 4096 -J size=8 -d")
                .args([mount_point, &mount_point.with_extension("image")]),
        )?;
        File::create(mount_point.with_extension("nbd"))?;

        let device = Arc::new(Mutex::new(Device::new(image, rng)));
        let listener = UnixListener::bind(mount_point.with_extension("sock"))?;
        let served = device.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                drop(serve(client, &served));
            }
        });

        Ok(Disk {
            mount_point: mount_point.to_owned(),
            fuse_namespace,
            nbdfuse: Mutex::default(),
            device,
        })
    }

    /// Checks and mounts the file system, unless it is already mounted.
    pub(super) fn mount(&self) -> anyhow::Result<()> {
        let mut nbdfuse = self.nbdfuse.lock();
        if nbdfuse.is_some() {
            return Ok(());
        }

        let [image, file, socket, ready] = ["image", "nbd", "sock", "pid"]
            .map(|extension| self.mount_point.with_extension(extension));
        let faults = std::mem::take(&mut self.device.lock().faults);

        // Check the file system, as at boot. The exit code is ignored: unrepairable corruption makes the mount fail.
        crate::lab::cli::run(
            command(if faults.ignores_flushes {
                "e2fsck -y -f"
            } else {
                "e2fsck -y"
            })
            .arg(image),
        )?;
        self.device.lock().has_power = true;
        self.device.lock().has_failed = false;

        let mut start = self.fuse_namespace.command("nbdfuse -C 1 -P");
        *nbdfuse = Some(
            start
                .args([&ready, &file])
                .arg("--unix")
                .arg(socket)
                .stderr(Stdio::null())
                .spawn()?,
        );
        ensure!(
            poll_until(Duration::from_secs(20), || fs::remove_file(&ready).is_ok()),
            "nbdfuse failed to start"
        );

        // Loop devices are not namespaced. Detaching one while it is open makes the kernel free it after its last use.
        let device = execute(
            self.fuse_namespace
                .command("losetup --find --show")
                .arg(file),
        )?;
        let _open = File::open(device.trim())?;
        execute(command("losetup --detach").arg(device.trim()))?;
        execute(
            command("mount -t ext4 -o noinit_itable")
                .arg(device.trim())
                .arg(&self.mount_point),
        )?;
        self.device.lock().faults = faults;
        Ok(())
    }

    /// Cuts the power during the next flush, or after a short timeout. The fraction `share` of the unflushed sectors
    /// survives.
    pub(super) fn cut_power(&self, share: Share) -> io::Result<()> {
        self.device.lock().armed = Some(share);
        poll_until(FLUSH_TIMEOUT, || !self.device.lock().has_power);
        self.device.lock().cut_power()
    }

    /// Unmounts the file system, which discards the kernel's caches. No process may have files open on it.
    pub(super) fn unmount(&self) -> anyhow::Result<()> {
        let Some(mut nbdfuse) = self.nbdfuse.lock().take() else {
            return Ok(());
        };

        execute(command("umount").arg(&self.mount_point))?;
        execute(
            self.fuse_namespace
                .command("umount --lazy")
                .arg(self.mount_point.with_extension("nbd")),
        )?;
        nbdfuse.kill()?;
        nbdfuse.wait()?;
        Ok(self.device.lock().drain(Share::MAX)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn power_loss_keeps_flushed_data_and_tears_unflushed_data() -> io::Result<()> {
        let mut device = Device::new(tempfile::tempfile()?, SimRng::new(1, "test"));
        let mut read = [0; 64 * SECTOR_BYTES];
        assert!(
            device.request(WRITE, 0, &mut read.map(|_| 1))? && device.request(FLUSH, 0, &mut [])?
        );
        assert!(
            device.request(WRITE, 0, &mut read.map(|_| 2))?
                && device.request(READ, 0, &mut read)?
        );
        assert!(!read.contains(&1));

        device.armed = Some(Share(500_000));
        assert!(!device.request(FLUSH, 0, &mut [])?);

        device.has_power = true;
        assert!(device.request(READ, 0, &mut read)?);
        assert!(read.contains(&1) && read.contains(&2) && !read.contains(&0));
        Ok(())
    }
}
