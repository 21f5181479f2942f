//! The parts of feeds that members and stores share: finding the followers of a name, and asking another member.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::peers::Peers;
use super::request::unexpected;
use ringkeep_base::env::Deadline;
use ringkeep_base::error::Result;
use ringkeep_wire::feed::{FeedPage, FeedRequest, Topic};
use ringkeep_wire::{Request, Response};

/// The followers of topics. The cost of a lookup does not grow with the number of topics that do not match.
#[derive(Debug)]
pub struct Followers<T> {
    /// By whether they are channels, and whether they are prefixes.
    topics: BTreeMap<(bool, bool), BTreeMap<Bytes, BTreeSet<T>>>,
}

impl<T> Default for Followers<T> {
    fn default() -> Self {
        Self {
            topics: BTreeMap::new(),
        }
    }
}

impl<T: Ord> Followers<T> {
    /// Adds a follower. Returns how many the topic has now.
    pub fn add(&mut self, topic: &Topic, follower: T) -> usize {
        let names = self
            .topics
            .entry((topic.is_channel, topic.is_prefix))
            .or_default();
        let followers = names.entry(topic.name.clone()).or_default();
        followers.insert(follower);
        followers.len()
    }

    /// Removes a follower. Returns how many the topic has now.
    pub fn remove(&mut self, topic: &Topic, follower: &T) -> usize {
        let Some(names) = self.topics.get_mut(&(topic.is_channel, topic.is_prefix)) else {
            return 0;
        };
        let Some(followers) = names.get_mut(&topic.name) else {
            return 0;
        };
        followers.remove(follower);
        let remaining = followers.len();
        if remaining == 0 {
            names.remove(&topic.name);
        }
        remaining
    }

    /// Visits the followers of each topic that includes a key or a channel.
    pub fn visit(&self, is_channel: bool, name: &[u8], mut visit: impl FnMut(&T)) {
        self.visit_topics(is_channel, name, |_, followers| {
            for follower in followers {
                visit(follower);
            }
        });
    }

    /// Visits each topic that includes a key or a channel: its prefix if it is one, and its followers.
    pub fn visit_topics(
        &self,
        is_channel: bool,
        name: &[u8],
        mut visit: impl FnMut(Option<&Bytes>, &BTreeSet<T>),
    ) {
        let exact = self
            .topics
            .get(&(is_channel, false))
            .and_then(|names| names.get(name));
        if let Some(followers) = exact {
            visit(None, followers);
        }
        let Some(prefixes) = self.topics.get(&(is_channel, true)) else {
            return;
        };
        // All further prefixes of the name are at or before `bound`.
        let mut bound = Some(name);
        while let Some((prefix, followers)) = bound.and_then(|bound| {
            prefixes
                .range::<[u8], _>((Bound::Unbounded, Bound::Included(bound)))
                .next_back()
        }) {
            let common = prefix
                .iter()
                .zip(name)
                .take_while(|(one, other)| one == other)
                .count();
            if common == prefix.len() {
                visit(Some(prefix), followers);
                bound = common
                    .checked_sub(1)
                    .and_then(|shorter| name.get(..shorter));
            } else {
                bound = name.get(..common);
            }
        }
    }
}

impl Peers {
    /// Sends a request about a feed to its member. Polls take long, so these requests say nothing about its health.
    ///
    /// # Errors
    /// The errors of `call`, and that of the member.
    pub async fn feed(&self, request: FeedRequest, deadline: Deadline) -> Result<FeedPage> {
        let member = request.member;
        match self
            .long_poll(member, &Request::Feed(request), deadline)
            .await?
            .into_result()?
        {
            Response::Fed(page) => Ok(page),
            other => Err(unexpected(&other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_finds_exactly_the_topics_that_include_it() {
        let names = ["", "a", "aa", "aab", "ab", "abb", "b", "ba"];
        let topic = |index: usize| Topic {
            is_channel: index % 4 >= 2,
            is_prefix: index % 2 == 1,
            name: names[index / 4].into(),
        };
        let mut followers = Followers::default();
        assert!((0..32).all(|index| followers.add(&topic(index), index) == 1));
        assert_eq!(followers.add(&topic(9), 99), 2);
        assert_eq!(
            [99, 9, 9].map(|follower| followers.remove(&topic(9), &follower)),
            [1, 0, 0]
        );
        for name in names.into_iter().chain(["aaa", "abc", "c"]) {
            let mut found = Vec::new();
            followers.visit(false, name.as_bytes(), |index| found.push(*index));
            found.sort_unstable();
            let includes = |Topic {
                                is_channel,
                                is_prefix,
                                name: own,
                            }: Topic| {
                !is_channel && (own == name || is_prefix && name.as_bytes().starts_with(&own))
            };
            let expected: Vec<_> = (0..32)
                .filter(|index| *index != 9 && includes(topic(*index)))
                .collect();
            assert_eq!(found, expected, "{name}");
        }
    }
}
