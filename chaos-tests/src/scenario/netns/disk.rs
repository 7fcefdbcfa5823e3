//! A disk with a volatile write cache under a real ext4.
//!
//! This process serves it over NBD (the protocol's "oldstyle" handshake); `nbdfuse` makes a file of that, and a loop device a
//! block device. What was not flushed is lost with the power, sector by sector.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::ensure;

use super::system::{Namespace, command, execute, poll_until};
use crate::lab::lock;
use crate::scenario::format::quantity::{Share, Span};
use crate::sim::rng::SimRng;

const DISK_BYTES: u64 = 4 << 30;
const SECTOR_BYTES: usize = 512;
/// A power cut waits so long for a flush, which is the worst moment for one.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);
const READ: u16 = 0;
const WRITE: u16 = 1;
const FLUSH: u16 = 3;
const EIO: u32 = 5;

/// What is wrong with a disk.
#[derive(Clone, Copy, Default)]
pub(super) struct Faults {
    /// Added to each flush.
    pub delay: Span,
    /// Writes and flushes that fail.
    pub errors: Share,
    /// Reads with a flipped bit.
    pub flips: Share,
    /// Flushes are answered and not done.
    pub ignores_flushes: bool,
}

pub(super) struct Device {
    durable: File,
    /// Sectors that were written and not flushed, by offset.
    cache: BTreeMap<u64, Vec<u8>>,
    rng: SimRng,
    /// The next flush cuts the power, which leaves this share of the cache.
    armed: Option<Share>,
    has_power: bool,
    /// A request failed since the file system was mounted, which may have given up for it.
    pub has_failed: bool,
    pub faults: Faults,
    pub counts: BTreeMap<&'static str, u64>,
}

impl Device {
    fn new(durable: File, rng: SimRng) -> Device {
        let (cache, faults, counts) = Default::default();
        Device { durable, cache, rng, armed: None, has_power: true, has_failed: false, faults, counts }
    }

    fn count(&mut self, name: &'static str, more: u64) {
        *self.counts.entry(name).or_default() += more;
    }

    /// Empties the cache; this share of it becomes durable.
    fn drain(&mut self, share: Share) -> io::Result<()> {
        let (kept, lost): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.cache).into_iter().partition(|_| self.rng.hits(share));
        self.count("lost_sectors", lost.len() as u64);
        self.count("lost_batches", u64::from(!lost.is_empty()));
        self.count("torn_writes", u64::from(!lost.is_empty() && !kept.is_empty()));
        kept.iter().try_for_each(|(offset, sector)| self.durable.write_all_at(sector, *offset))
    }

    fn cut_power(&mut self) -> io::Result<()> {
        self.has_power = false;
        self.armed.take().map_or(Ok(()), |share| self.drain(share))
    }

    /// Does one request; `false` if it fails. A loop device asks for whole sectors.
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
            WRITE => {
                self.cache.extend((offset..).step_by(SECTOR_BYTES).zip(bytes.chunks(SECTOR_BYTES).map(<[u8]>::to_vec)))
            }
            _ if self.faults.ignores_flushes => {}
            _ => self.drain(Share::MAX)?,
        }
        self.count("slow_syncs", u64::from(kind == FLUSH && self.faults.delay.0 > 0));
        Ok(true)
    }
}

fn serve(mut client: UnixStream, device: &Mutex<Device>) -> io::Result<()> {
    const HAS_FLAGS_AND_FLUSHES: u32 = 0b101;
    let version = 0x0000_4202_8186_1253_u64.to_be_bytes();
    client.write_all(
        &[b"NBDMAGIC", &version, &DISK_BYTES.to_be_bytes(), &HAS_FLAGS_AND_FLUSHES.to_be_bytes()[..], &[0; 124]]
            .concat(),
    )?;
    loop {
        let mut head = [0; 28];
        client.read_exact(&mut head)?;
        let number =
            |from: usize, to: usize| head[from..to].iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let (kind, cookie, offset, mut bytes) =
            (number(6, 8) as u16, &head[8..16], number(16, 24), vec![0; number(24, 28) as usize]);
        let delay = Duration::from_micros(lock(device).faults.delay.0);
        match kind {
            READ => {}
            WRITE => client.read_exact(&mut bytes)?,
            FLUSH => std::thread::sleep(delay),
            _ => return Ok(()),
        }
        let error = if lock(device).request(kind, offset, &mut bytes)? { 0 } else { EIO };
        let read = if kind == READ && error == 0 { &bytes[..] } else { &[] };
        client.write_all(&[&0x6744_6698_u32.to_be_bytes(), &error.to_be_bytes(), cookie, read].concat())?;
    }
}

pub(super) struct Disk {
    /// Where it is mounted; its other files have this name with extensions.
    mount_point: PathBuf,
    /// `nbdfuse` must not see the file system that rests on it: as the last to leave it would wait for itself.
    fuse_namespace: Arc<Namespace>,
    nbdfuse: Mutex<Option<Child>>,
    pub device: Arc<Mutex<Device>>,
}

impl Disk {
    /// A disk with the files of a folder, to be mounted over it.
    pub(super) fn new(mount_point: &Path, fuse_namespace: Arc<Namespace>, rng: SimRng) -> anyhow::Result<Disk> {
        let image = File::create_new(mount_point.with_extension("image"))?;
        image.set_len(DISK_BYTES)?;
        execute(
            command("mkfs.ext4 -q -N 4096 -J size=8 -d").args([mount_point, &mount_point.with_extension("image")]),
        )?;
        File::create(mount_point.with_extension("nbd"))?;
        let (device, listener) =
            (Arc::new(Mutex::new(Device::new(image, rng))), UnixListener::bind(mount_point.with_extension("sock"))?);
        let served = device.clone();
        std::thread::spawn(move || listener.incoming().flatten().for_each(|client| drop(serve(client, &served))));
        Ok(Disk { mount_point: mount_point.to_owned(), fuse_namespace, nbdfuse: Mutex::default(), device })
    }

    /// Mounts it, unless it is.
    pub(super) fn mount(&self) -> anyhow::Result<()> {
        let mut nbdfuse = lock(&self.nbdfuse);
        if nbdfuse.is_some() {
            return Ok(());
        }
        let [image, file, socket, ready] =
            ["image", "nbd", "sock", "pid"].map(|extension| self.mount_point.with_extension(extension));
        let faults = std::mem::take(&mut lock(&self.device).faults);
        // As at a boot. Its exit code says whether it had work; what it cannot mend fails below.
        crate::lab::cli::run(command(if faults.ignores_flushes { "e2fsck -y -f" } else { "e2fsck -y" }).arg(image))?;
        lock(&self.device).has_power = true;
        lock(&self.device).has_failed = false;
        let mut start = self.fuse_namespace.command("nbdfuse -C 1 -P");
        *nbdfuse = Some(start.args([&ready, &file]).arg("--unix").arg(socket).stderr(Stdio::null()).spawn()?);
        ensure!(poll_until(Duration::from_secs(20), || fs::remove_file(&ready).is_ok()), "nbdfuse failed to start");
        // A loop device belongs to no namespace. One that is detached while it is open goes with its last user.
        let device = execute(self.fuse_namespace.command("losetup --find --show").arg(file))?;
        let _open = File::open(device.trim())?;
        execute(command("losetup --detach").arg(device.trim()))?;
        execute(command("mount -t ext4 -o noinit_itable").arg(device.trim()).arg(&self.mount_point))?;
        lock(&self.device).faults = faults;
        Ok(())
    }

    /// Cuts the power in the next flush, or soon; this share of what was not flushed is kept.
    pub(super) fn cut_power(&self, share: Share) -> io::Result<()> {
        lock(&self.device).armed = Some(share);
        poll_until(FLUSH_TIMEOUT, || !lock(&self.device).has_power);
        lock(&self.device).cut_power()
    }

    /// Takes away what the kernel remembers of it. No process has files open there.
    pub(super) fn unmount(&self) -> anyhow::Result<()> {
        let Some(mut nbdfuse) = lock(&self.nbdfuse).take() else { return Ok(()) };
        execute(command("umount").arg(&self.mount_point))?;
        execute(self.fuse_namespace.command("umount --lazy").arg(self.mount_point.with_extension("nbd")))?;
        nbdfuse.kill()?;
        nbdfuse.wait()?;
        Ok(lock(&self.device).drain(Share::MAX)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn power_loss_keeps_flushed_data_and_tears_unflushed_data() -> io::Result<()> {
        let mut device = Device::new(tempfile::tempfile()?, SimRng::new(1, "test"));
        let mut read = [0; 64 * SECTOR_BYTES];
        assert!(device.request(WRITE, 0, &mut read.map(|_| 1))? && device.request(FLUSH, 0, &mut [])?);
        assert!(device.request(WRITE, 0, &mut read.map(|_| 2))? && device.request(READ, 0, &mut read)?);
        assert!(!read.contains(&1));
        device.armed = Some(Share(500_000));
        assert!(!device.request(FLUSH, 0, &mut [])?);
        device.has_power = true;
        assert!(device.request(READ, 0, &mut read)?);
        assert!(read.contains(&1) && read.contains(&2) && !read.contains(&0));
        Ok(())
    }
}
