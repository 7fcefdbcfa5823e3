//! Selection of the voting members of a site's Raft group.

use std::collections::BTreeSet;

/// Maximum number of voters.
const VOTERS_MAX: usize = 5;

/// A group member as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) id: u64,
    pub(crate) is_leader: bool,
    pub(crate) is_voter: bool,
    /// Whether the member is healthy: a learner must be linked and caught up, and a voter may be briefly unlinked.
    pub(crate) is_healthy: bool,
}

/// Selects an odd number of voters, because an additional even voter does not improve fault tolerance.
///
/// An unhealthy voter keeps its vote unless a healthy member can replace it.
pub(crate) fn select_voters(members: &[Candidate]) -> BTreeSet<u64> {
    let mut candidates: Vec<&Candidate> = members
        .iter()
        .filter(|member| member.is_voter || member.is_healthy)
        .collect();

    let mut count = candidates.len().min(VOTERS_MAX);
    if count.is_multiple_of(2) {
        count -= 1;
    }

    // The leader comes first, because it would have to step down without a vote. Among equally healthy members, the
    // current voters come first, so that the membership changes only when it has to.
    candidates.sort_by_key(|member| {
        (
            !member.is_leader,
            !member.is_healthy,
            !member.is_voter,
            member.id,
        )
    });

    candidates
        .iter()
        .take(count)
        .map(|member| member.id)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Selects voters from one letter per member: `L` leader, `V` voter, `W` unhealthy voter, `s` healthy learner, `a`
    /// unhealthy learner.
    fn wanted(members: &str) -> Vec<u64> {
        let members: Vec<Candidate> = (1..)
            .zip(members.chars())
            .map(|(id, kind)| Candidate {
                id,
                is_leader: kind == 'L',
                is_voter: "LVW".contains(kind),
                is_healthy: "LVs".contains(kind),
            })
            .collect();
        select_voters(&members).into_iter().collect()
    }

    #[test]
    fn voter_count_is_odd() {
        assert_eq!(wanted("L"), [1]);
        assert_eq!(wanted("Ls"), [1]);
        assert_eq!(wanted("Lss"), [1, 2, 3]);
        assert_eq!(wanted("Lsa"), [1]);
        assert_eq!(wanted("VLVs"), [1, 2, 3]);
        assert_eq!(wanted("VLVss"), [1, 2, 3, 4, 5]);
        assert_eq!(wanted("VLVVVss"), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn unhealthy_voter_is_replaced_only_by_healthy_learner() {
        assert_eq!(wanted("WLV"), [1, 2, 3]);
        assert_eq!(wanted("WLVs"), [2, 3, 4]);
        assert_eq!(wanted("WLVa"), [1, 2, 3]);
        assert_eq!(wanted("WLWVVs"), [1, 2, 4, 5, 6]);
    }
}
