//! Cluster events for applications. Each member keeps a ring buffer of numbered events, which readers fetch
//! in pages. The numbers are local to one run of a member. A reader that switches members continues by time
//! and gets a notice.

use serde::Serialize;

use crate::layout::extensible::messages;

/// Maximum number of events in a page.
pub const EVENTS_PAGE_MAX: u32 = 256;

messages! {
    /// One event, as seen by one member.
    #[derive(PartialEq, Eq, Serialize)]
    pub struct ClusterEvent {
        /// Number of the event at that member, or 0 for notices that the reader's side adds.
        number: u64,
        /// Wall clock of the member at the event, in Unix milliseconds.
        time_ms: u64,
        /// A name of `EventKind`, or `source_changed` or `events_missed`, which the reader's side adds.
        kind: String,
        /// Id of the affected member, if there is one and it is known.
        node: Option<String>,
        /// Number of the affected member.
        node_number: Option<u32>,
        /// Cause or amount, as text for people.
        detail: String,
    }

    /// A request for events.
    #[derive(PartialEq, Eq, Default)]
    pub struct EventsRequest {
        /// Number of the last event that the reader has. `None` returns only the current last number.
        after: Option<u64>,
        /// Maximum number of events, at most 256.
        max: u32,
        /// How long to wait for the first event, in milliseconds.
        wait_ms: u32,
        /// `source` of the last page, to which `after` refers. Empty accepts any member.
        source: String,
        /// `time_ms` of the last page. A different member continues from this time.
        since_ms: u64,
    }

    /// A page of events in order.
    #[derive(PartialEq, Eq, Default, Serialize)]
    pub struct EventsPage {
        /// The events.
        events: Vec<ClusterEvent> = (EVENTS_PAGE_MAX as usize, ()),
        /// Number of the last event. Pass it as `after` to get the next page.
        last: u64,
        /// Events that were dropped before the reader fetched them.
        missed: u64,
        /// Source of the numbers: the member's id and its start count.
        source: String,
        /// When the page was made, by the source's clock, in Unix milliseconds.
        time_ms: u64,
    }
}

impl EventsPage {
    /// Adds notices for the reader if the source has changed or events were missed.
    #[must_use]
    pub fn with_notes(mut self, request: &EventsRequest) -> Self {
        let time_ms = self.time_ms;
        let note = |kind: &str, detail: String| ClusterEvent {
            number: 0,
            time_ms,
            kind: kind.to_owned(),
            node: None,
            node_number: None,
            detail,
        };
        if self.missed > 0 {
            let detail = format!("{} events were dropped before they were read", self.missed);
            self.events.insert(0, note("events_missed", detail));
        }
        if !request.source.is_empty() && request.source != self.source {
            let detail = format!(
                "event numbers restart: events now come from {}",
                self.source
            );
            self.events.insert(0, note("source_changed", detail));
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{DETAIL_BYTES_MAX, Kind, decode, encode};

    fn page() -> EventsPage {
        let event = ClusterEvent {
            number: 4,
            time_ms: 8,
            kind: "member_up".to_owned(),
            node: Some("a".to_owned()),
            node_number: Some(1),
            detail: "d".to_owned(),
        };
        EventsPage {
            events: vec![event],
            last: 4,
            missed: 2,
            source: "a/1".to_owned(),
            time_ms: 9,
        }
    }

    #[test]
    fn a_page_travels_whole_and_long_details_are_cut_at_a_character() {
        let travelled = |page| match decode(&encode(Kind::EventsReply(page))) {
            Ok(Kind::EventsReply(page)) => Some(page),
            _ => None,
        };
        assert_eq!(travelled(page()), Some(page()));
        let mut long = page();
        long.events[0].detail = "é".repeat(DETAIL_BYTES_MAX);
        let cut = travelled(long).unwrap();
        assert_eq!(cut.events[0].detail, "é".repeat(DETAIL_BYTES_MAX / 2));
        let mut many = page();
        many.events = vec![many.events[0].clone(); EVENTS_PAGE_MAX as usize + 1];
        assert_eq!(travelled(many), None);
    }

    #[test]
    fn a_reader_is_told_of_a_new_source_and_of_what_it_missed() {
        let kinds = |source: &str, page: EventsPage| -> Vec<String> {
            let request = EventsRequest {
                source: source.to_owned(),
                ..EventsRequest::default()
            };
            page.with_notes(&request)
                .events
                .into_iter()
                .map(|event| event.kind)
                .collect()
        };
        assert_eq!(
            kinds("b/1", page()),
            ["source_changed", "events_missed", "member_up"]
        );
        assert_eq!(
            kinds(
                "a/1",
                EventsPage {
                    missed: 0,
                    ..page()
                }
            ),
            ["member_up"]
        );
        assert_eq!(
            kinds(
                "",
                EventsPage {
                    missed: 0,
                    ..page()
                }
            ),
            ["member_up"]
        );
    }
}
