//! Two writers append and merge segments, while a collector deletes what nothing names and a reader reads a point
//! in time. Each of them may stall for days between any two requests. All clocks agree.

use stateright::{Model, Property};

use super::{Set, check, includes, violates};

/// Times count half days.
type Time = u8;

const DAY: Time = 2;
const KEEP: Time = 1;
/// No change of the head names a new segment that is older.
const NAMING_AGE_MAX: Time = 1;
const SEGMENTS_MAX: usize = 4;

const NAMED: &str = "the head and its unexpired copies name only segments that exist";
const READ: &str = "a point that is kept can be read for a day";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
struct Head {
    counter: u8,
    written: Time,
    segments: Set,
}

impl Head {
    fn has_expired(self, now: Time) -> bool {
        self.written + KEEP + DAY < now
    }
}

/// When a segment was begun.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Origin {
    time: Time,
    /// The counter of the head. Only a planted flaw needs it.
    counter: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Stage {
    Uploaded,
    Copying { old: Head, new: Head },
    Swapping { old: Head, new: Head },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Writer {
    segment: usize,
    /// The segments that it has merged. A delta has none.
    replaced: Set,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Collector {
    Idle,
    /// It has read either the head or the copies, and these segments are still suspects.
    Reading(Set),
    Deleting(Set),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Reader {
    segments: Set,
    until: Time,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct State {
    now: Time,
    head: Head,
    copies: Vec<Head>,
    origins: [Origin; SEGMENTS_MAX],
    uploads: usize,
    stored: Set,
    beats: u8,
    writers: [Option<Writer>; 2],
    collector: Collector,
    reader: Option<Reader>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Tick,
    Beat,
    Upload { writer: usize, replaced: Set },
    Continue { writer: usize },
    ExpireCopies,
    Collect,
    Read(Set),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Flaw {
    /// The collector reads the copies before the head.
    CopiesFirst,
    /// A segment's age is taken from the clock, not from the head. It does not help that the segment must have been
    /// begun before the oldest copy.
    AgeByClock,
    /// A writer names its segment however old it is.
    NoAgeLimit,
    /// A merge drops segments without copying the head.
    NoCopy,
    /// Copies are deleted as soon as they are older than `KEEP`.
    NoGrace,
}

#[derive(Clone, Copy)]
struct Collection {
    end: Time,
    uploads: usize,
    beats: u8,
    flaw: Option<Flaw>,
}

impl Collection {
    fn plants(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    /// The next request of a writer. `None` if it has ended.
    fn write(&self, state: &mut State, writer: Writer) -> Option<Stage> {
        match writer.stage {
            Stage::Uploaded => {
                let old = state.head;
                let age = state.now - state.origins[writer.segment].time;
                let is_fresh = age <= NAMING_AGE_MAX || self.plants(Flaw::NoAgeLimit);
                if !is_fresh || !includes(old.segments, writer.replaced) {
                    return None;
                }
                let new = Head {
                    counter: old.counter + 1,
                    written: state.now,
                    segments: (old.segments & !writer.replaced) | (1 << writer.segment),
                };
                if writer.replaced == 0 || self.plants(Flaw::NoCopy) {
                    return Some(Stage::Swapping { old, new });
                }
                Some(Stage::Copying { old, new })
            }
            Stage::Copying { old, new } => {
                if let Err(index) = state.copies.binary_search(&old) {
                    state.copies.insert(index, old);
                }
                Some(Stage::Swapping { old, new })
            }
            Stage::Swapping { old, new } => {
                if state.head != old {
                    return Some(Stage::Uploaded);
                }
                state.head = new;
                None
            }
        }
    }

    /// The segments that the head does not name, and that no later head can name.
    fn dropped_by_head(&self, state: &State) -> Set {
        let mut old = 0;
        for (segment, origin) in state.origins.iter().enumerate() {
            let is_old = if self.plants(Flaw::AgeByClock) {
                let oldest = state.copies.first();
                origin.time + DAY < state.now
                    && oldest.is_some_and(|copy| origin.counter < copy.counter)
            } else {
                origin.time + DAY < state.head.written
            };
            old |= Set::from(is_old) << segment;
        }
        old & state.stored & !state.head.segments
    }

    fn collect(&self, state: &mut State) {
        let copied = state
            .copies
            .iter()
            .fold(0, |segments, copy| segments | copy.segments);
        let mut reads = [self.dropped_by_head(state), state.stored & !copied];
        if self.plants(Flaw::CopiesFirst) {
            reads.reverse();
        }
        state.collector = match state.collector {
            Collector::Idle if reads[0] == 0 => Collector::Idle,
            Collector::Idle => Collector::Reading(reads[0]),
            Collector::Reading(suspects) => Collector::Deleting(suspects & reads[1]),
            Collector::Deleting(garbage) => {
                state.stored &= !garbage;
                Collector::Idle
            }
        };
    }
}

impl Model for Collection {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            now: 0,
            head: Head {
                segments: 1,
                ..Head::default()
            },
            copies: Vec::new(),
            origins: Default::default(),
            uploads: 0,
            stored: 1,
            beats: 0,
            writers: [None; 2],
            collector: Collector::Idle,
            reader: None,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend([Action::ExpireCopies, Action::Collect]);
        if state.now < self.end {
            actions.push(Action::Tick);
        }
        if state.beats < self.beats {
            actions.push(Action::Beat);
        }
        for writer in 0..state.writers.len() {
            actions.push(Action::Continue { writer });
        }
        if let Some(writer) = state.writers.iter().position(Option::is_none)
            && state.uploads < self.uploads
        {
            for replaced in [0, state.head.segments] {
                actions.push(Action::Upload { writer, replaced });
            }
        }
        // A reader that begins at the last moment reads longest.
        for point in state.copies.iter().chain([&state.head]) {
            if state.reader.is_none() && point.written + KEEP == state.now {
                actions.push(Action::Read(point.segments));
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Tick => {
                state.now += 1;
                state.reader.take_if(|reader| reader.until == last.now);
            }
            Action::Beat => {
                state.beats += 1;
                state.head.counter += 1;
                state.head.written = last.now;
            }
            Action::Upload { writer, replaced } => {
                state.uploads += 1;
                let segment = state.uploads;
                state.stored |= 1 << segment;
                state.origins[segment].time = last.now;
                if self.plants(Flaw::AgeByClock) {
                    state.origins[segment].counter = last.head.counter;
                }
                state.writers[writer] = Some(Writer {
                    segment,
                    replaced,
                    stage: Stage::Uploaded,
                });
            }
            Action::Continue { writer: index } => {
                let writer = last.writers[index]?;
                let stage = self.write(&mut state, writer);
                state.writers[index] = stage.map(|stage| Writer { stage, ..writer });
            }
            Action::ExpireCopies => {
                let haste = if self.plants(Flaw::NoGrace) { DAY } else { 0 };
                state
                    .copies
                    .retain(|copy| !copy.has_expired(last.now + haste));
            }
            Action::Collect => self.collect(&mut state),
            Action::Read(segments) => {
                let until = last.now + DAY;
                state.reader = Some(Reader { segments, until });
            }
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NAMED, |_, state: &State| {
                let mut copies = state.copies.iter();
                includes(state.stored, state.head.segments)
                    && copies.all(|copy| {
                        copy.has_expired(state.now) || includes(state.stored, copy.segments)
                    })
            }),
            Property::always(READ, |_, state: &State| {
                state
                    .reader
                    .is_none_or(|reader| includes(state.stored, reader.segments))
            }),
            Property::sometimes("a merged segment is deleted", |_, state: &State| {
                !includes(state.stored, 1)
            }),
        ]
    }
}

const SMALL: Collection = Collection {
    end: 4,
    uploads: 2,
    beats: 1,
    flaw: None,
};

#[test]
fn no_named_segment_is_deleted() {
    check(SMALL);
}

#[test]
#[ignore = "takes long: scripts/soak models runs it"]
fn no_named_segment_is_deleted_in_a_longer_time() {
    check(Collection {
        end: 5,
        beats: 2,
        ..SMALL
    });
}

#[test]
fn each_planted_flaw_is_found() {
    for (flaw, property) in [
        (Flaw::CopiesFirst, NAMED),
        (Flaw::AgeByClock, NAMED),
        (Flaw::NoAgeLimit, NAMED),
        (Flaw::NoCopy, READ),
        (Flaw::NoGrace, READ),
    ] {
        let model = Collection {
            flaw: Some(flaw),
            ..SMALL
        };
        assert!(violates(model, property), "{flaw:?} must be found");
    }
}
