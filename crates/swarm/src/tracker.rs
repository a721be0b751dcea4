//! Arranges the members of one swarm in trees, whose roots read from the cache node.
//!
//! Guarantees, whatever members report: no member descends from itself, and none has more children than it offered to
//! take.

mod member;

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use proto::swarm::{
    Event, FAN_OUT_MAX, Join, OFFERED_FOR, PEER_TIMEOUT, Parent, Progress, REPORT_INTERVAL, STALL_TIMEOUT, Supplier,
    Ticket,
};

use member::{FreeSlot, Link, Member};

/// Bytes per second of a member that has not reported yet.
const GUESSED_RATE: f64 = 300e6;
/// Seconds that each level is expected to end after its parents, so that a tree fills level by level.
const LEVEL_SECONDS: f64 = 0.01;
/// Maximum number of candidates for one decision.
const CANDIDATES_MAX: usize = 16;
/// A member moves to a parent that needs at most this share of its own remaining time.
const WORTH_A_MOVE: f64 = 0.75;

/// The members of one swarm. Times count from its start.
pub struct Tracker {
    size_bytes: f64,
    /// The number of members that the cache node serves before it refers to peers.
    n_roots_wanted: usize,
    members: HashMap<Ticket, Member>,
    roots: BTreeSet<Ticket>,
    /// The members that can take another child, the earliest end first.
    free: BTreeSet<FreeSlot>,
    n_offers: u64,
    expired_at: Duration,
}

impl Tracker {
    /// Creates an empty swarm, in which the cache node serves `fan_out` members at first.
    pub fn new(size_bytes: u64, fan_out: u8) -> Self {
        Self {
            size_bytes: size_bytes as f64,
            n_roots_wanted: fan_out.clamp(1, FAN_OUT_MAX).into(),
            members: HashMap::new(),
            roots: BTreeSet::new(),
            free: BTreeSet::new(),
            n_offers: 0,
            expired_at: Duration::ZERO,
        }
    }

    /// Returns the number of members.
    pub fn n_members(&self) -> usize {
        self.members.len()
    }

    /// Whether a ticket is that of a member.
    pub fn contains(&self, ticket: Ticket) -> bool {
        self.members.contains_key(&ticket)
    }

    /// Adds a member that has no bytes yet, and returns its supplier.
    pub fn join(&mut self, join: &Join, now: Duration) -> Supplier {
        self.expire(now);
        self.remove(join.ticket);
        let (ticket, seconds) = (join.ticket, now.as_secs_f64());
        self.members.insert(ticket, Member::new(join, 0, now));
        let parent = self.best(ticket, seconds);
        let parent = parent.filter(|_| self.roots.len() >= self.n_roots_wanted);
        let parent_ends_at = parent.map_or(0.0, |parent| self.members[&parent].ends_at);
        let ends_at = parent_ends_at.max(seconds + self.size_bytes / GUESSED_RATE) + LEVEL_SECONDS;
        self.change(ticket, |member| member.ends_at = ends_at);
        self.attach(ticket, parent.map_or(Link::CacheNode, Link::Peer));
        self.supplier(ticket).unwrap_or(Supplier::CacheNode)
    }

    /// Takes a member's report, and returns its supplier. A member that is not known, as after the death of another
    /// cache node, keeps its supplier; `None` if that supplier is not known either.
    pub fn report(&mut self, join: &Join, progress: &Progress, now: Duration) -> Option<Supplier> {
        self.expire(now);
        let (ticket, seconds, size_bytes) = (join.ticket, now.as_secs_f64(), self.size_bytes);
        if !self.contains(ticket) {
            self.members.insert(ticket, Member::new(join, progress.offset, now));
            self.change(ticket, |member| member.ends_at = seconds + size_bytes / GUESSED_RATE);
        }
        let is_measured = self.change(ticket, |member| member.update(join, progress, size_bytes, now));
        match progress.event {
            Some(Event::Left) => self.remove(ticket),
            Some(Event::Finished) => {
                self.attach(ticket, Link::Unknown);
                self.change(ticket, |member| member.finish(size_bytes, seconds));
            }
            Some(Event::ParentFailed) => self.replace_parent(ticket, progress, seconds),
            Some(Event::TimedOut) => self.relocate(ticket, Link::CacheNode, seconds),
            None if progress.refuses_parents => self.attach(ticket, Link::CacheNode),
            None => {
                self.adopt(ticket, progress.parent);
                if is_measured && self.members[&ticket].wants_to_move(seconds) {
                    self.improve(ticket, seconds);
                }
            }
        }
        self.supplier(ticket)
    }

    /// Removes the members that have stopped reporting, or have finished long ago.
    pub fn expire(&mut self, now: Duration) {
        if now < self.expired_at + STALL_TIMEOUT {
            return;
        }
        self.expired_at = now;
        let is_gone =
            |member: &Member| now > member.heard_at + if member.has_finished { OFFERED_FOR } else { PEER_TIMEOUT };
        let gone = self.members.iter().filter(|(_, member)| is_gone(member));
        for ticket in gone.map(|(ticket, _)| *ticket).collect::<BTreeSet<_>>() {
            self.remove(ticket);
        }
    }

    fn supplier(&self, ticket: Ticket) -> Option<Supplier> {
        match self.members.get(&ticket)?.link {
            Link::Unknown => None,
            Link::CacheNode => Some(Supplier::CacheNode),
            Link::Peer(ticket) => {
                let address = self.members[&ticket].address?;
                Some(Supplier::Peer(Parent { address, ticket }))
            }
        }
    }

    /// Records the supplier that a member reports, if none is known.
    fn adopt(&mut self, ticket: Ticket, parent: Option<Ticket>) {
        let fits =
            |parent| self.members.get(&parent).is_some_and(Member::has_free_slot) && !self.descends(parent, ticket);
        match parent {
            _ if self.members[&ticket].link != Link::Unknown => {}
            None => self.attach(ticket, Link::CacheNode),
            Some(parent) if fits(parent) => self.attach(ticket, Link::Peer(parent)),
            Some(_) => {}
        }
    }

    /// Gives no more children to a parent that has failed, and finds another one for the member.
    fn replace_parent(&mut self, ticket: Ticket, progress: &Progress, seconds: f64) {
        if let Some(failed) = progress.parent.filter(|failed| self.contains(*failed)) {
            self.change(failed, |member| member.has_failed = true);
        }
        let parent = self.best(ticket, seconds).filter(|_| !progress.refuses_parents);
        self.attach(ticket, parent.map_or(Link::CacheNode, Link::Peer));
    }

    /// Moves a member that waits to a parent that will end much earlier, or to the cache node if that is idle.
    fn improve(&mut self, ticket: Ticket, seconds: f64) {
        let (member, best) = (&self.members[&ticket], self.best(ticket, seconds));
        let left = |member: &Member| member.ends_at - seconds;
        let better = match best {
            _ if member.link == Link::CacheNode => {
                best.filter(|_| self.roots.len() > self.n_roots_wanted).map(Link::Peer)
            }
            Some(best) if left(&self.members[&best]) <= WORTH_A_MOVE * left(member) => Some(Link::Peer(best)),
            _ => self.takes_another_root().then_some(Link::CacheNode),
        };
        let Some(better) = better else { return };
        // A parent that had the bytes has too little bandwidth for its children.
        if let Link::Peer(parent) = member.link
            && self.members[&parent].position(seconds) - member.offset > member.rate * REPORT_INTERVAL.as_secs_f64()
        {
            self.change(parent, |parent| parent.n_slots_lost += 1);
        }
        self.relocate(ticket, better, seconds);
    }

    fn takes_another_root(&self) -> bool {
        let is_idle = !self.roots.iter().any(|root| self.members[root].waits);
        self.roots.len() < self.n_roots_wanted || (self.roots.len() < FAN_OUT_MAX.into() && is_idle)
    }

    fn relocate(&mut self, ticket: Ticket, link: Link, seconds: f64) {
        self.attach(ticket, link);
        self.change(ticket, |member| member.note_move(seconds));
    }

    /// Returns the member with a free slot that ends first, is not behind `ticket`, and does not descend from it.
    fn best(&self, ticket: Ticket, seconds: f64) -> Option<Ticket> {
        let member = &self.members[&ticket];
        let is_ahead =
            |other| self.members[&other].position(seconds + STALL_TIMEOUT.as_secs_f64()) >= member.position(seconds);
        let mut candidates = self.free.iter().take(CANDIDATES_MAX).map(|slot| slot.ticket);
        candidates.find(|other| member.link != Link::Peer(*other) && is_ahead(*other) && !self.descends(*other, ticket))
    }

    /// Whether `ticket` is `ancestor`, or gets its bytes through it.
    fn descends(&self, mut ticket: Ticket, ancestor: Ticket) -> bool {
        let has_children = !self.members[&ancestor].children.is_empty();
        while let Link::Peer(parent) = self.members[&ticket].link
            && has_children
            && ticket != ancestor
        {
            ticket = parent;
        }
        ticket == ancestor
    }

    fn attach(&mut self, ticket: Ticket, link: Link) {
        match self.change(ticket, |member| std::mem::replace(&mut member.link, link)) {
            Link::Unknown => false,
            Link::CacheNode => self.roots.remove(&ticket),
            Link::Peer(parent) => self.change(parent, |parent| parent.children.remove(&ticket)),
        };
        match link {
            Link::Unknown => false,
            Link::CacheNode => self.roots.insert(ticket),
            Link::Peer(parent) => self.change(parent, |parent| parent.children.insert(ticket)),
        };
    }

    fn remove(&mut self, ticket: Ticket) {
        let Some(member) = self.members.get(&ticket) else {
            return;
        };
        for other in member.children.clone().into_iter().chain([ticket]) {
            self.attach(other, Link::Unknown);
        }
        if let Some(slot) = self.members.remove(&ticket).and_then(|member| member.slot) {
            self.free.remove(&slot);
        }
    }

    /// Changes a member, and keeps the list of free slots up to date.
    fn change<T>(&mut self, ticket: Ticket, change: impl FnOnce(&mut Member) -> T) -> T {
        let member = self.members.get_mut(&ticket).expect("links only name members");
        let result = change(member);
        if let Some(slot) = member.slot.take() {
            self.free.remove(&slot);
        }
        if member.has_free_slot() {
            self.n_offers += 1;
            member.slot = Some(FreeSlot::new(ticket, member.ends_at, self.n_offers));
            self.free.extend(member.slot);
        }
        result
    }
}

#[cfg(test)]
mod tests;
