//! The mark with which the signers of a revocation state that nobody else has had the key.
//!
//! The node's siblings then take over its sinks and sources instead of pausing them. The mark is a reserved ID among the
//! statements that the cutoff keeps. All cutoffs of a key are intersected, so a later revocation without the mark is never
//! redundant, and withdraws it for good.

use vatra_protocol::charter::{Charter, Cutoff, Revocation};
use vatra_protocol::{ChangeId, MemberCode, NodeKey};

/// The ID of the mark. The ID of a real statement is a hash.
const MARK: ChangeId = ChangeId(*b"key was retired.");
/// Start of the name of the creating token in a sink that a node has inherited, and whose token it need not have.
const INHERITED_PREFIX: &str = "retired:";
/// Maximum number of retired keys that a sink remembers: its creator's, and those of its latest heirs.
const PREDECESSORS_MAX: usize = 8;

/// Marks the key of `revocation` as retired.
pub fn mark(revocation: &mut Revocation) {
    revocation.cutoff.statements.insert(MARK);
}

/// Returns whether `revocation` has the mark.
#[must_use]
pub fn is_marked(revocation: &Revocation) -> bool {
    revocation.cutoff.statements.contains(&MARK)
}

/// Returns the erasures and pruning checkpoints that `cutoff` keeps, without the mark.
#[must_use]
pub fn kept_statements(cutoff: &Cutoff) -> Vec<ChangeId> {
    let ids = cutoff.statements.iter().copied();
    ids.filter(|id| *id != MARK).collect()
}

/// Returns whether `charter` revokes this key of `member`, and none of its revocations leaves open that it was stolen.
#[must_use]
pub fn is_retired(charter: &Charter, member: MemberCode, key: NodeKey) -> bool {
    let mut revocations = revocations_of(charter, member).filter(|it| it.key == key);
    charter.is_revoked(member, &key) && revocations.all(|it| is_marked(&it))
}

fn revocations_of(charter: &Charter, member: MemberCode) -> impl Iterator<Item = Revocation> {
    let all = charter.revocations().into_iter();
    all.filter(move |it| it.only_of.is_none_or(|only| only == member))
}

/// The retired keys through which a sink or source has passed.
///
/// They are stored in the name of its creating token, as `retired:KEY,KEY:NAME`, because a node does not run a sink whose
/// settings have a field that it does not know.
pub struct Inheritance<'a> {
    /// The abbreviated keys, oldest first.
    predecessors: Vec<&'a str>,
    token: &'a str,
}

impl<'a> Inheritance<'a> {
    /// Parses the name of a creating token.
    #[must_use]
    pub fn of(token: &'a str) -> Inheritance<'a> {
        let inherited = token.strip_prefix(INHERITED_PREFIX);
        match inherited.and_then(|rest| rest.split_once(':')) {
            Some((keys, token)) => Inheritance {
                predecessors: keys.split(',').collect(),
                token,
            },
            None => Inheritance {
                predecessors: Vec::new(),
                token,
            },
        }
    }

    /// Returns whether the sink still belongs to the node that created it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.predecessors.is_empty()
    }

    /// Returns whether the sink was inherited from `key`.
    #[must_use]
    pub fn includes(&self, key: NodeKey) -> bool {
        self.predecessors.contains(&key.short().as_str())
    }

    /// Returns whether `charter` has withdrawn the retirement of one of these keys of `member`.
    #[must_use]
    pub fn has_stolen_key(&self, charter: &Charter, member: MemberCode) -> bool {
        !self.is_empty()
            && revocations_of(charter, member).any(|it| self.includes(it.key) && !is_marked(&it))
    }

    /// Returns the name of the creating token after a takeover from the retired `key`.
    #[must_use]
    pub fn token_after(&self, key: NodeKey) -> String {
        let newest = key.short();
        let mut keys = self.predecessors.clone();
        keys.push(&newest);
        if keys.len() > PREDECESSORS_MAX {
            keys.remove(1);
        }

        format!("{INHERITED_PREFIX}{}:{}", keys.join(","), self.token)
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::charter::OwnRevocation;

    use super::*;
    use crate::keys::{Key, KeyKind};
    use crate::{NodeConfig, PeerDiscovery, testing};

    #[test]
    fn key_is_retired_only_while_all_revocations_by_its_member_say_so() {
        let home = tempfile::tempdir().unwrap();
        let lab = home.path().join("lab");
        let dirs = testing::lab(&lab, &["UA", "LT"], 4100, PeerDiscovery::Charter);
        let config = NodeConfig::load(&dirs[0]).unwrap();
        let mut charter = Charter::clone(&config.charter);

        let [key, unrelated] = [NodeKey([1; 32]), NodeKey([2; 32])];
        let token = Inheritance::of("admin").token_after(key);
        let sink = Inheritance::of(&token);
        assert!(!is_retired(&charter, config.member, key));

        for (signer, revoked, has_mark, stays_retired) in [
            ("ua", key, true, true),
            ("ua", unrelated, false, true),
            ("lt", key, false, true),
            ("ua", key, false, false),
        ] {
            let mut revocation = Revocation {
                key: revoked,
                name: "node".to_owned(),
                only_of: None,
                cutoff: Cutoff::default(),
            };
            if has_mark {
                mark(&mut revocation);
            }

            let root = Key::load(&testing::root_key(&lab, signer), KeyKind::Root).unwrap();
            let member = signer.to_uppercase().parse().unwrap();
            let founding = charter.founding_hash();
            let signed = OwnRevocation::sign(founding, member, revocation, &root.secret());
            assert!(charter.revoke(signed.unwrap()).unwrap());

            assert_eq!(is_retired(&charter, config.member, key), stays_retired);
            assert_eq!(sink.has_stolen_key(&charter, config.member), !stays_retired);
        }
    }

    #[test]
    fn full_inheritance_keeps_the_creator_and_the_latest_heirs() {
        let key = |number| NodeKey([number; 32]);
        let mut token = "admin".to_owned();
        for number in 0..10 {
            token = Inheritance::of(&token).token_after(key(number));
        }

        let inheritance = Inheritance::of(&token);
        let kept = Vec::from_iter((0..10).filter(|number| inheritance.includes(key(*number))));
        assert_eq!(kept, [0, 3, 4, 5, 6, 7, 8, 9]);
        assert_eq!(inheritance.token, "admin");
    }
}
