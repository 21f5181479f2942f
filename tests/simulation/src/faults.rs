//! Draws a schedule of faults from a seed: slow, lossy or cut links, killed or paused processes, power
//! failures, lost disks, wrong clocks, and membership changes. A schedule never exceeds the faults that the
//! cluster guarantees to survive.

mod some_runs;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// A fault, the end of one, or an operator's command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Sets the quality of all links.
    Links {
        /// Minimum delay of a frame.
        delay_ms: u64,
        /// Maximum additional delay.
        jitter_ms: u64,
        /// Lost frames per million.
        lost_per_million: u32,
        /// Whether frames may arrive out of order.
        reorder: bool,
    },
    /// Cuts a link in one direction.
    Cut {
        /// The sender.
        from: u32,
        /// The receiver.
        to: u32,
    },
    /// Blocks the connections that one node opens to another. Those that the other one opens still work.
    BlockDials {
        /// The node that opens them.
        from: u32,
        /// The node that would accept them.
        to: u32,
    },
    /// Cuts all links of a node.
    Isolate {
        /// The node.
        node: u32,
    },
    /// Splits the cluster into groups that cannot reach each other.
    Split {
        /// The group of each node.
        groups: Vec<u64>,
    },
    /// Cuts all links of a node in one direction.
    OneWay {
        /// The node.
        node: u32,
        /// Whether the node still receives messages. Otherwise it can only send.
        hears: bool,
    },
    /// Sets the quality of one link in one direction.
    Link {
        /// The sender.
        from: u32,
        /// The receiver.
        to: u32,
        /// Delay of a frame.
        delay_ms: u64,
        /// Lost frames per million.
        lost_per_million: u32,
    },
    /// Repairs all links and resets their quality.
    Heal,
    /// Pauses the process like SIGSTOP. Connections stay open and its clock continues.
    Pause {
        /// The node.
        node: u32,
    },
    /// Resumes a paused process.
    Resume {
        /// The node.
        node: u32,
    },
    /// Kills the process. Data that it has passed to the operating system survives.
    Kill {
        /// The node.
        node: u32,
    },
    /// Cuts the power of the machine, which loses a part of the unsynced data.
    Crash {
        /// The node.
        node: u32,
        /// Determines how much is lost.
        random: u64,
    },
    /// Makes a block of the disk unreadable.
    Damage {
        /// The node.
        node: u32,
        /// Selects the block.
        random: u64,
    },
    /// Destroys the disk. The next process on this machine joins as a new member.
    Wipe {
        /// The node.
        node: u32,
    },
    /// The operator lets the member leave. Its machine then restarts with an empty disk as a new member.
    Leave {
        /// The node.
        node: u32,
    },
    /// The operator removes the member whose disk was lost on this machine.
    Remove {
        /// The node.
        node: u32,
    },
    /// Starts the machine with a new disk, as a replacement for the member that was lost with the old one.
    Replace {
        /// The node.
        node: u32,
    },
    /// The operator changes the replica count of a bucket.
    Resize {
        /// Index in the list of buckets.
        bucket: u32,
        /// The new replica count.
        n: u8,
    },
    /// The operator moves the member to another data centre. It keeps its data.
    Relocate {
        /// The node.
        node: u32,
        /// Number of the data centre.
        region: u32,
    },
    /// Fills the disk or frees space again.
    Fill {
        /// The node.
        node: u32,
        /// Whether it is full.
        full: bool,
    },
    /// Breaks the disk, so that it refuses every write, or repairs it.
    Break {
        /// The node.
        node: u32,
        /// Whether it is broken.
        broken: bool,
    },
    /// Takes an image of the disk for `Clone`.
    Image {
        /// The node.
        node: u32,
    },
    /// Kills the process and starts another one on the disk image, which lacks later writes.
    Clone {
        /// The node.
        node: u32,
    },
    /// Starts a stopped node.
    Restart {
        /// The node.
        node: u32,
    },
    /// Sets the wall clock of a node.
    Skew {
        /// The node.
        node: u32,
        /// Offset of the clock. Negative values make it slow.
        ahead_ms: i64,
    },
}

/// A fault and its time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Timed {
    /// Milliseconds since the start of the workload.
    pub at_ms: u64,
    /// The fault.
    pub fault: Fault,
}

/// Limits of a schedule.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    /// Number of nodes.
    pub nodes: u32,
    /// Duration of the schedule.
    pub duration_ms: u64,
    /// Maximum number of nodes that are down or paused at once.
    pub down_max: usize,
    /// Maximum number of power failures. At most one unless every write is synced before its acknowledgement:
    /// if two owners lose unsynced data, an acknowledged write may be lost.
    pub crashes_max: usize,
    /// Maximum number of lost disks. Must be lower than the number of owners that acknowledge a write.
    pub wipes_max: usize,
    /// Maximum number of damaged disk blocks. All damaged and lost disks belong to one machine, because only
    /// one owner of an acknowledged write may lose it. For the same reason, no machine may then lose unsynced
    /// writes that it acknowledged.
    pub damages_max: usize,
    /// Whether a machine with a lost disk replaces its former member. Otherwise that member is removed.
    pub replaces: bool,
    /// Maximum number of members that leave. Each machine then joins again as a new member.
    pub leaves_max: usize,
    /// Number of regions. With several, whole regions may be cut off.
    pub regions: u32,
    /// Maximum number of power failures of a whole region. Zero unless every write is synced before its
    /// acknowledgement.
    pub blackouts_max: usize,
    /// Maximum pause of a process.
    pub pause_ms_max: u64,
    /// Maximum clock offset.
    pub skew_ms_max: u64,
    /// Additional clock offset of the last node.
    pub jump: Jump,
    /// Maximum time between two faults.
    pub gap_ms_max: u64,
}

/// Additional clock offset of one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Jump {
    /// None.
    None,
    /// Always one day ahead.
    DayAhead,
    /// Up to a year ahead or behind, changing with each `Skew`.
    Year,
}

const DAY_MS: i64 = 86_400_000;
const YEAR_MS: i64 = 365 * DAY_MS;

struct Drawing {
    random: SmallRng,
    extent: Extent,
    at_ms: u64,
    down: Vec<u32>,
    /// Paused nodes and the time at which each resumes.
    still: Vec<(u32, u64)>,
    crashes: usize,
    wipes: usize,
    leaves: usize,
    blackouts: usize,
    damages: usize,
    /// The machine whose disk is damaged or lost.
    spoiled: Option<u32>,
    /// Machines with a lost disk whose member has not been removed yet.
    lost: Vec<u32>,
}

impl Drawing {
    fn below(&mut self, bound: u64) -> u64 {
        self.random.next_u64() % bound.max(1)
    }

    fn node(&mut self) -> u32 {
        u32::try_from(self.below(u64::from(self.extent.nodes))).unwrap_or(0)
    }

    fn links(&mut self) -> Fault {
        let lost_per_million = match self.below(5) {
            0 | 1 => 0,
            2 => 2_000,
            3 => 20_000,
            _ => 150_000,
        };
        let delay_ms = self.below(20);
        let jitter_ms = self.below(40);
        Fault::Links {
            delay_ms,
            jitter_ms,
            lost_per_million,
            reorder: self.below(3) == 0,
        }
    }

    /// Draws another node than this one.
    fn other(&mut self, node: u32) -> Option<u32> {
        let other = self.node();
        (other != node).then_some(other)
    }

    fn cut(&mut self) -> Option<Fault> {
        let node = self.node();
        match self.below(8) {
            0..3 => Some(Fault::Cut {
                from: node,
                to: self.other(node)?,
            }),
            3 | 4 => Some(Fault::Isolate { node }),
            5 => Some(Fault::OneWay {
                node,
                hears: self.below(2) == 0,
            }),
            _ => {
                let count = 2 + self.below(2);
                let groups = (0..self.extent.nodes).map(|_| self.below(count)).collect();
                Some(Fault::Split { groups })
            }
        }
    }

    /// Makes one link slow, or lets it lose 40 % of its frames.
    fn bad_link(&mut self) -> Option<Fault> {
        let from = self.node();
        let to = self.other(from)?;
        let slow = self.below(2) == 0;
        let delay_ms = if slow { 200 + self.below(600) } else { 1 };
        Some(Fault::Link {
            from,
            to,
            delay_ms,
            lost_per_million: if slow { 0 } else { 400_000 },
        })
    }

    /// Draws a node to stop or pause. `None` if it is stopped already, or if too many nodes are.
    fn victim(&mut self) -> Option<u32> {
        let node = self.node();
        let at_ms = self.at_ms;
        self.still.retain(|(_, until)| *until > at_ms);
        let gone: Vec<u32> = self
            .still
            .iter()
            .map(|(node, _)| *node)
            .chain(self.down.clone())
            .collect();
        (gone.len() < self.extent.down_max && !gone.contains(&node)).then_some(node)
    }

    fn pause(&mut self) -> Option<Fault> {
        let node = self.victim()?;
        let until = self.at_ms + 50 + self.below(self.extent.pause_ms_max);
        self.still.push((node, until));
        Some(Fault::Pause { node })
    }

    fn down(&mut self) -> Option<Fault> {
        let node = self.victim()?;
        self.down.push(node);
        let sound = self.spoiled.is_none_or(|spoiled| spoiled == node);
        if self.wipes < self.extent.wipes_max && self.below(3) == 0 && sound {
            self.wipes += 1;
            self.spoiled = Some(node);
            self.lost.push(node);
            return Some(Fault::Wipe { node });
        }
        if self.crashes < self.extent.crashes_max && self.below(2) == 0 {
            self.crashes += 1;
            return Some(Fault::Crash {
                node,
                random: self.random.next_u64(),
            });
        }
        Some(Fault::Kill { node })
    }

    fn restart(&mut self) -> Option<Fault> {
        let at = usize::try_from(self.below(u64::try_from(self.down.len()).ok()?)).ok()?;
        let node = (at < self.down.len()).then(|| self.down.remove(at))?;
        if self.extent.replaces && self.lost.contains(&node) {
            self.lost.retain(|lost| *lost != node);
            return Some(Fault::Replace { node });
        }
        Some(Fault::Restart { node })
    }

    /// Draws a fault of a whole region: cut off or without power. If a region is down already, it is
    /// restarted instead.
    fn region(&mut self) -> Vec<Fault> {
        let nodes = self.extent.nodes;
        let regions = self.extent.regions;
        let machines = |region| (0..nodes).filter(move |node| node % regions == region);
        let is_dark = |region: &u32| machines(*region).all(|node| self.down.contains(&node));
        if let Some(dark) = (0..regions).find(is_dark) {
            self.down.retain(|node| node % regions != dark);
            return machines(dark).map(|node| Fault::Restart { node }).collect();
        }
        if self.blackouts == self.extent.blackouts_max || self.below(2) == 0 {
            return vec![Fault::Split {
                groups: (0..nodes).map(|node| (node % regions).into()).collect(),
            }];
        }
        self.blackouts += 1;
        let region = u32::try_from(self.below(regions.into())).unwrap_or(0);
        let lit: Vec<u32> = machines(region)
            .filter(|node| !self.down.contains(node))
            .collect();
        self.down.extend(&lit);
        lit.into_iter()
            .map(|node| Fault::Crash {
                node,
                random: self.random.next_u64(),
            })
            .collect()
    }

    fn damage(&mut self) -> Option<Fault> {
        let drawn = self.node();
        let node = *self.spoiled.get_or_insert(drawn);
        let may = !self.down.contains(&node);
        self.damages += usize::from(may);
        may.then(|| Fault::Damage {
            node,
            random: self.random.next_u64(),
        })
    }

    fn leave(&mut self) -> Option<Fault> {
        let node = self.node();
        let may = self.leaves < self.extent.leaves_max && !self.down.contains(&node);
        self.leaves += usize::from(may);
        may.then_some(Fault::Leave { node })
    }

    fn skew(&mut self, node: u32) -> Fault {
        let most = i64::try_from(self.extent.skew_ms_max).unwrap_or(i64::MAX);
        let ahead_ms =
            i64::try_from(self.below(self.extent.skew_ms_max * 2 + 1)).unwrap_or(0) - most;
        let jump_ms = match self.extent.jump {
            Jump::DayAhead => DAY_MS,
            Jump::Year => {
                i64::try_from(self.below(2 * YEAR_MS.unsigned_abs())).unwrap_or(0) - YEAR_MS
            }
            Jump::None => 0,
        };
        let jumps = node + 1 == self.extent.nodes;
        Fault::Skew {
            node,
            ahead_ms: if jumps { ahead_ms + jump_ms } else { ahead_ms },
        }
    }

    fn next(&mut self) -> Vec<Fault> {
        if self.extent.regions > 1 && self.below(12) == 0 {
            return self.region();
        }
        if self.damages < self.extent.damages_max && self.below(15) == 0 {
            return self.damage().into_iter().collect();
        }
        self.one().into_iter().collect()
    }

    fn one(&mut self) -> Option<Fault> {
        match self.below(100) {
            0..12 => Some(self.links()),
            12..32 => self.cut(),
            32..38 => self.bad_link(),
            38..58 => Some(Fault::Heal),
            58..70 => self.down(),
            70..76 => self.pause(),
            76..88 => self.restart(),
            88..90 => self.leave(),
            90..92 => self.lost.pop().map(|node| Fault::Remove { node }),
            _ => {
                let node = self.node();
                Some(self.skew(node))
            }
        }
    }
}

/// Returns the faults of a seed, ordered by time.
#[must_use]
pub fn schedule(seed: u64, extent: Extent) -> Vec<Timed> {
    let random = SmallRng::seed_from_u64(seed ^ 0x5fa7_17f0_0bad_cafe);
    let mut drawing = Drawing {
        random,
        extent,
        at_ms: 0,
        down: Vec::new(),
        still: Vec::new(),
        crashes: 0,
        wipes: 0,
        leaves: 0,
        blackouts: 0,
        damages: 0,
        spoiled: None,
        lost: Vec::new(),
    };
    let mut faults = Vec::new();
    for node in 0..extent.nodes {
        faults.push(Timed {
            at_ms: 0,
            fault: drawing.skew(node),
        });
    }
    loop {
        drawing.at_ms += 10 + drawing.below(extent.gap_ms_max);
        let at_ms = drawing.at_ms;
        if at_ms >= extent.duration_ms {
            break;
        }
        for fault in drawing.next() {
            if let (Fault::Pause { node }, Some((_, until))) = (&fault, drawing.still.last()) {
                faults.push(Timed {
                    at_ms: *until,
                    fault: Fault::Resume { node: *node },
                });
            }
            faults.push(Timed { at_ms, fault });
        }
    }
    faults.extend(some_runs::faults(seed, extent));
    // Nodes that are still paused at the end resume when everything heals.
    faults.retain(|timed| timed.at_ms < extent.duration_ms);
    faults.sort_by_key(|timed| timed.at_ms);
    faults
}

#[cfg(test)]
#[path = "faults_tests.rs"]
mod tests;
