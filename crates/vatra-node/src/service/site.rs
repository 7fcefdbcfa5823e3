//! What callers ask of the site: claims of alerts, and places of named readers.

use std::collections::BTreeMap;

use vatra_api::{Caller, Claim, ClaimOrder, Reader, Refusal, RefusalKind, SiteGroup, SiteMember};
use vatra_model::{LogId, Position, RecordId};
use vatra_site::{Command, NoMajority, Outcome, Place};
use vatra_stream::{Cursor, ResumePoint, Start};

use super::{NodeService, stopping};
use crate::site::Moment;
use crate::threads::clock::wall;

impl NodeService {
    pub(super) async fn agree(&self, command: Command) -> Result<Outcome, Refusal> {
        self.inner.shared.site.write(command).await.map_err(|error: NoMajority| {
            Refusal::new(RefusalKind::Unavailable, error.to_string())
                .with_remedy("try again when this site's nodes reach each other; alerts, answers and streams go on")
        })
    }

    pub(super) async fn claim(&self, alert: RecordId, order: ClaimOrder) -> Result<Claim, Refusal> {
        let ClaimOrder { by, takes_over } = order;
        let claim = Command::Claim { alert, by, node: self.inner.name.clone(), at: wall(), takes_over };
        match self.agree(claim).await? {
            Outcome::Claimed(claim) => Ok(shown(claim)),
            Outcome::Held(claim) => {
                let detail = format!("{} has the alert since {}", claim.by, claim.since);
                let remedy = format!("ask them, or take it over with \"takes_over\": {}", claim.token);
                Err(Refusal::new(RefusalKind::Conflict, detail).with_remedy(remedy))
            }
            other => Err(refused(&other, "claims")),
        }
    }

    /// The site's Raft group as this node sees it.
    pub(super) fn site_group(&self) -> SiteGroup {
        let (group, trust) = (self.inner.shared.site.status(), self.trust());
        let members = group.members.iter().map(|&(key, votes)| SiteMember {
            name: trust.node(&key).map_or_else(|| key.short(), |node| node.node.clone()),
            votes,
            leads: group.leader == Some(key),
        });
        let mut members: Vec<SiteMember> = members.collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        SiteGroup { has_quorum: group.has_quorum, members }
    }

    /// How far this node holds all logs now.
    async fn moment(&self) -> Result<Moment, Refusal> {
        let place = self.inner.shared.ask(|core, _| core.place()).ok_or_else(stopping)?;
        let place: Result<(Position, BTreeMap<LogId, u64>), _> = place.await.map_err(|_| stopping())?;
        let (position, heights) = place.map_err(|error| super::unreadable(&error.into()))?;
        Ok(Moment { position, heights })
    }

    fn cursor_at(&self, position: Position) -> Cursor {
        Cursor { store: self.inner.store_id, position }
    }

    /// Where a named reader goes on.
    pub(super) async fn open(&self, caller: &Caller, name: String, start: Start) -> Result<Start, Refusal> {
        let now = self.moment().await?;
        let nothing = Moment { position: Position(0), heights: BTreeMap::new() };
        let from = if start == Start::Now { &now } else { &nothing };
        let cursor = self.cursor_at(from.position).to_string();
        let begin = Place { owner: caller.name().to_owned(), cursor, portable: from.portable(), at: wall() };
        // A known reader needs no quorum: a place that is out of date only repeats events.
        let place = match self.inner.shared.site.read(|state| state.readers.get(&name).cloned()) {
            Some(known) => known,
            None => match self.agree(Command::OpenReader { name, begin }).await? {
                Outcome::Place(place) => place,
                other => return Err(refused(&other, "readers")),
            },
        };
        check_owner(caller, &place)?;
        let here = place.cursor.parse::<Cursor>().ok();
        let here = here.filter(|cursor| cursor.store == self.inner.store_id && cursor.position <= now.position);
        let point = match (here, place.portable) {
            (Some(cursor), _) => ResumePoint::Cursor(cursor),
            (None, Some(portable)) => portable.parse().map_err(|_| unreadable_place())?,
            // The stream tells that it cannot go on there.
            (None, None) => place.cursor.parse().map_err(|_| unreadable_place())?,
        };
        Ok(Start::After(point))
    }

    pub(super) async fn note_place(&self, caller: &Caller, name: String, cursor: Cursor) -> Result<Reader, Refusal> {
        let known = self.inner.shared.site.read(|state| state.readers.get(&name).cloned());
        let known = known.ok_or_else(|| no_reader(&name))?;
        check_owner(caller, &known)?;
        // Two that read under one name, or an answer that was late, never move it back.
        let is_behind =
            known.cursor.parse::<Cursor>().is_ok_and(|known| known.store == cursor.store && known >= cursor);
        if is_behind {
            return Ok(Reader { name, cursor: known.cursor, at: known.at });
        }
        let portable = self.inner.places.reached(&name, cursor.position, self.moment().await?);
        let place = Place { owner: known.owner, cursor: cursor.to_string(), portable, at: wall() };
        match self.agree(Command::Acknowledge { name: name.clone(), place: place.clone() }).await? {
            Outcome::Done => Ok(Reader { name, cursor: place.cursor, at: place.at }),
            _ => Err(no_reader(&name)),
        }
    }

    pub(super) async fn forget_reader(&self, name: String) -> Result<Reader, Refusal> {
        let known = self.inner.shared.site.read(|state| state.readers.get(&name).cloned());
        match (known, self.agree(Command::RemoveReader { name: name.clone() }).await?) {
            (Some(Place { cursor, at, .. }), Outcome::Done) => Ok(Reader { name, cursor, at }),
            _ => Err(no_reader(&name)),
        }
    }
}

/// Whoever could move another's place could make it miss alerts.
fn check_owner(caller: &Caller, place: &Place) -> Result<(), Refusal> {
    if place.owner == caller.name() {
        return Ok(());
    }
    Err(Refusal::new(RefusalKind::NotOwner, format!("the token {:?} reads under this name", place.owner))
        .with_field("name")
        .with_remedy("choose another name; a program's tokens need the same name at all nodes of the site"))
}

/// A claim as callers see it.
pub(super) fn shown(claim: vatra_site::Claim) -> Claim {
    let vatra_site::Claim { by, node, since, until, token } = claim;
    Claim { by, node, since, until, token }
}

fn refused(outcome: &Outcome, what: &str) -> Refusal {
    match outcome {
        Outcome::Full { limit } => {
            Refusal::new(RefusalKind::Conflict, format!("the site has {limit} {what}, the most"))
                .with_limit(*limit as u64)
                .with_remedy(format!("remove {what} that nobody needs"))
        }
        _ => Refusal::new(RefusalKind::Fault, "the site gave an answer to another question"),
    }
}

fn no_reader(name: &str) -> Refusal {
    Refusal::new(RefusalKind::NotFound, format!("this site has no reader named {name}"))
        .with_remedy("follow the stream under this name first")
}

fn unreadable_place() -> Refusal {
    Refusal::new(RefusalKind::Fault, "the reader's place cannot be read")
        .with_remedy("remove the reader and begin anew")
}
