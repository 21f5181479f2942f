//! Cluster events for applications. Each member keeps a ring buffer of numbered events, which readers fetch
//! in pages. The numbers are local to one run of a member. A reader that switches members continues by time
//! and gets a notice.

use serde::Serialize;

use ringkeep_base::error::{Error, Result};
use ringkeep_wire::control::proto;

/// Maximum number of events in a page.
pub const PAGE_MAX: u32 = 256;
/// Maximum length of an event's detail in bytes, so that a page fits into a frame.
const DETAIL_BYTES_MAX: usize = 1_024;

/// One event, as seen by one member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ClusterEvent {
    /// Number of the event at that member, or 0 for notices that the reader's side adds.
    pub number: u64,
    /// Wall clock of the member at the event, in Unix milliseconds.
    pub time_ms: u64,
    /// A name of `EventKind`, or `source_changed` or `events_missed`, which the reader's side adds.
    pub kind: String,
    /// Id of the affected member, if there is one and it is known.
    pub node: Option<String>,
    /// Number of the affected member.
    pub node_number: Option<u32>,
    /// Cause or amount, as text for people.
    pub detail: String,
}

/// A request for events.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EventsRequest {
    /// Number of the last event that the reader has. `None` returns only the current last number.
    pub after: Option<u64>,
    /// Maximum number of events, at most 256.
    pub max: u32,
    /// How long to wait for the first event, in milliseconds.
    pub wait_ms: u32,
    /// `source` of the last page, to which `after` refers. Empty accepts any member.
    pub source: String,
    /// `time_ms` of the last page. A different member continues from this time.
    pub since_ms: u64,
}

/// A page of events in order.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct EventsPage {
    /// The events.
    pub events: Vec<ClusterEvent>,
    /// Number of the last event. Pass it as `after` to get the next page.
    pub last: u64,
    /// Events that were dropped before the reader fetched them.
    pub missed: u64,
    /// Source of the numbers: the member's id and its start count.
    pub source: String,
    /// When the page was made, by the source's clock, in Unix milliseconds.
    pub time_ms: u64,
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

impl From<&EventsRequest> for proto::FetchEvents {
    fn from(request: &EventsRequest) -> Self {
        Self {
            after: request.after,
            max: request.max,
            wait_ms: request.wait_ms,
            source: request.source.clone(),
            since_ms: request.since_ms,
        }
    }
}

impl From<proto::FetchEvents> for EventsRequest {
    fn from(fetch: proto::FetchEvents) -> Self {
        let proto::FetchEvents {
            after,
            max,
            wait_ms,
            source,
            since_ms,
        } = fetch;
        Self {
            after,
            max,
            wait_ms,
            source,
            since_ms,
        }
    }
}

impl From<EventsPage> for proto::EventsReply {
    fn from(page: EventsPage) -> Self {
        let event = |event: ClusterEvent| proto::ClusterEvent {
            number: event.number,
            time_ms: event.time_ms,
            kind: event.kind,
            node: event.node,
            node_number: event.node_number,
            detail: clipped(event.detail),
        };
        Self {
            events: page.events.into_iter().map(event).collect(),
            last: page.last,
            missed: page.missed,
            source: page.source,
            now_ms: page.time_ms,
        }
    }
}

impl TryFrom<proto::EventsReply> for EventsPage {
    type Error = Error;

    fn try_from(reply: proto::EventsReply) -> Result<Self> {
        if reply.events.len() > PAGE_MAX as usize {
            return Err(Error::invalid(format!(
                "a page of more than {PAGE_MAX} events"
            )));
        }
        let event = |event: proto::ClusterEvent| ClusterEvent {
            number: event.number,
            time_ms: event.time_ms,
            kind: event.kind,
            node: event.node,
            node_number: event.node_number,
            detail: clipped(event.detail),
        };
        Ok(Self {
            events: reply.events.into_iter().map(event).collect(),
            last: reply.last,
            missed: reply.missed,
            source: reply.source,
            time_ms: reply.now_ms,
        })
    }
}

fn clipped(mut text: String) -> String {
    let end = (0..=DETAIL_BYTES_MAX.min(text.len()))
        .rev()
        .find(|end| text.is_char_boundary(*end));
    text.truncate(end.unwrap_or_default());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(
            EventsPage::try_from(proto::EventsReply::from(page())).unwrap(),
            page()
        );
        let mut long = page();
        long.events[0].detail = "é".repeat(DETAIL_BYTES_MAX);
        let cut = EventsPage::try_from(proto::EventsReply::from(long)).unwrap();
        assert_eq!(cut.events[0].detail, "é".repeat(DETAIL_BYTES_MAX / 2));
        let many = proto::EventsReply {
            events: vec![proto::ClusterEvent::default(); PAGE_MAX as usize + 1],
            ..proto::EventsReply::default()
        };
        assert!(EventsPage::try_from(many).is_err());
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
