//! User accounts, and switching the credentials of the calling thread between them.

use std::{fmt, fs, io};

use rustix::process::{self, DumpableBehavior, Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

/// ID of the group `nogroup`, which owns no files.
const NO_GROUP: u32 = 65_534;

/// A user with its primary and supplementary groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
    name: Option<String>,
}

/// Guard that restores the earlier credentials of the thread when it is dropped.
pub(super) struct Previous(Account);

impl Account {
    pub(super) fn root() -> Account {
        Account {
            uid: Uid::ROOT,
            gid: process::getgid(),
            groups: Vec::new(),
            name: None,
        }
    }

    /// Returns the account of a file's owner from `/etc/passwd` and `/etc/group`.
    ///
    /// A user who is not listed there gets only the file's group, unless that is the group of root.
    pub(super) fn of_owner(uid: u32, file_gid: u32) -> Account {
        let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        Account::look_up(uid, file_gid, &read("/etc/passwd"), &read("/etc/group"))
    }

    fn look_up(uid: u32, file_gid: u32, passwd: &str, group: &str) -> Account {
        // Both files have lines of the form `name:password:id:field`. The field is the user's primary group, or the
        // members of the group.
        fn entries(text: &str) -> impl Iterator<Item = (&str, u32, &str)> {
            text.lines()
                .filter_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
                    [name, _, id, field, ..] => Some((name, id.parse().ok()?, field)),
                    _ => None,
                })
        }

        let user = entries(passwd).find(|(_, id, _)| *id == uid);
        let name = user.map(|(name, _, _)| name);
        let fallback = if file_gid == 0 { NO_GROUP } else { file_gid };
        let gid = user
            .and_then(|(_, _, gid)| gid.parse().ok())
            .unwrap_or(fallback);
        let groups = entries(group)
            .filter(|(_, _, members)| members.split(',').any(|member| Some(member) == name))
            .map(|(_, gid, _)| Gid::from_raw(gid))
            .collect();
        Account {
            uid: Uid::from_raw(uid),
            gid: Gid::from_raw(gid),
            groups,
            name: name.map(str::to_owned),
        }
    }

    pub(super) fn is_in_group(&self, gid: u32) -> bool {
        self.gid.as_raw() == gid || self.groups.contains(&Gid::from_raw(gid))
    }

    /// Sets the effective user and the groups of this thread. The real and saved user IDs remain those of root.
    pub(super) fn assume(&self) -> io::Result<()> {
        // Avoid the calls for root, because a user namespace may forbid `setgroups`.
        if self.uid.is_root() && process::geteuid().is_root() {
            return Ok(());
        }

        set_thread_res_uid(None, Uid::ROOT, None)?;
        set_thread_groups(&self.groups)?;
        set_thread_res_gid(None, self.gid, None)?;
        set_thread_res_uid(None, self.uid, None)?;

        // A change of credentials resets this flag to the value of the sysctl `fs.suid_dumpable`.
        Ok(process::set_dumpable_behavior(
            DumpableBehavior::NotDumpable,
        )?)
    }

    /// Like [`Account::assume`], until the returned guard is dropped.
    pub(super) fn assume_for_scope(&self) -> io::Result<Previous> {
        let uid = process::geteuid();
        let gid = process::getegid();
        let previous = Previous(Account {
            uid,
            gid,
            groups: process::getgroups()?,
            name: None,
        });
        self.assume().map(|()| previous)
    }

    /// Like [`Account::assume`], but also sets the real and saved IDs, so that the thread cannot become root again.
    pub(super) fn assume_permanently(&self) -> io::Result<()> {
        self.assume()?;
        set_thread_res_gid(self.gid, self.gid, self.gid)?;
        set_thread_res_uid(self.uid, self.uid, self.uid)?;
        Ok(process::set_dumpable_behavior(
            DumpableBehavior::NotDumpable,
        )?)
    }
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "user {name} (uid {})", self.uid.as_raw()),
            None => write!(f, "uid {}", self.uid.as_raw()),
        }
    }
}

impl Drop for Previous {
    fn drop(&mut self) {
        if self.0.assume().is_err() {
            // The thread may still be root, so no further code may run, not even destructors.
            std::process::abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str =
        "root:x:0:0::/root:/bin/sh\n+\nvatra:x:998:997:Vatra nodes:/var/lib/vatra:/bin/false\n";
    const GROUP: &str = "root:x:0:\nssl-cert:x:110:postgres,vatra\nadm:x:4:vatra2\n";

    #[test]
    fn listed_user_gets_its_own_groups() {
        let account = Account::look_up(998, 0, PASSWD, GROUP);
        assert_eq!(account.gid, Gid::from_raw(997));
        assert_eq!(&account.groups[..], &[Gid::from_raw(110)][..]);
        assert_eq!(account.to_string(), "user vatra (uid 998)");
    }

    #[test]
    fn unlisted_user_never_gets_group_of_root() {
        for (file_gid, expected) in [(0, NO_GROUP), (500, 500)] {
            let account = Account::look_up(500, file_gid, PASSWD, GROUP);
            assert_eq!(account.gid.as_raw(), expected);
            assert_eq!(account.groups.len(), 0);
        }
    }
}
