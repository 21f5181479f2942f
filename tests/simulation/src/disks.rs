//! Disks of the simulated machines: blocks get damaged, disks fill up or are lost, and processes start on old
//! disk images.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ringkeep_node::internal;
use ringkeep_storage::MemoryDisk;

use crate::cluster::Cluster;
use crate::damage::Damage;
use crate::observed::DiskFaults;

/// The disks of one machine.
#[derive(Debug, Default)]
pub(crate) struct Disks {
    pub(crate) own: MemoryDisk,
    /// Damaged blocks of the disk.
    pub(crate) damage: Damage,
    pub(crate) faults: Arc<DiskFaults>,
    /// An earlier copy of the disk.
    pub(crate) image: Option<MemoryDisk>,
    /// The image that is used instead of the disk.
    pub(crate) inserted: Option<MemoryDisk>,
    /// Ids of former members of this machine that left or lost their disk.
    pub(crate) gone: Vec<String>,
    /// The former member that the next process replaces.
    pub(crate) replaces: Option<String>,
}

impl Cluster {
    /// Damages a block of a machine's disk if a node is running.
    pub(crate) fn damage(&self, number: u32, random: u64) {
        if let Some(engine) = self.engine(number) {
            // Fails only if the engine is closed, and then there is nothing to damage.
            let _struck = self
                .machine(number)
                .disks
                .lock()
                .damage
                .strike(&engine, random);
        }
    }

    /// Makes a disk full, so that it refuses writes, or gives it space again.
    pub fn fill(&self, number: u32, full: bool) {
        self.machine(number).disks.lock().own.set_full(full);
    }

    /// Breaks a disk, so that it refuses every write, or repairs it.
    pub fn break_disk(&self, number: u32, broken: bool) {
        self.machine(number).disks.lock().own.set_failing(broken);
    }

    /// Makes a disk refuse to store the end of a copy's recovery, for some attempts.
    pub fn refuse_recoveries(&self, number: u32, attempts: u64) {
        let disks = self.machine(number).disks.lock();
        disks
            .faults
            .refused_recoveries
            .store(attempts, Ordering::Relaxed);
    }

    /// Makes a disk hang, so that no fsync ends, or lets it answer again.
    pub fn hang_disk(&self, number: u32, hangs: bool) {
        self.machine(number)
            .disks
            .lock()
            .faults
            .hangs
            .store(hangs, Ordering::Relaxed);
    }

    /// Sets the duration of every fsync on all machines.
    pub fn slow_syncs(&self, ms: u64) {
        for number in self.numbers() {
            self.machine(number)
                .disks
                .lock()
                .faults
                .sync_ms
                .store(ms, Ordering::Relaxed);
        }
    }

    /// Lets the fsyncs of a machine take this many milliseconds longer for each megabyte.
    pub fn slow_disk(&self, number: u32, ms_per_mb: u64) {
        self.machine(number)
            .disks
            .lock()
            .faults
            .sync_ms_per_mb
            .store(ms_per_mb, Ordering::Relaxed);
    }

    /// Returns the number of running nodes that have found damage on their disk.
    pub(crate) fn found_damaged(&self) -> usize {
        let nodes = self.numbers().filter_map(|number| self.live(number));
        let counts = nodes.filter_map(|node| node.metrics().get("replicas_damaged").copied());
        counts.map(|count| usize::from(count > 0.0)).sum()
    }

    /// Makes every node with a damaged disk read all its data. Returns whether one found new damage.
    #[must_use]
    pub fn meets_damage(&self) -> bool {
        let damaged = |number: &u32| self.machine(*number).disks.lock().damage.is_there();
        let met = self
            .numbers()
            .filter(damaged)
            .filter_map(|number| self.live(number));
        met.map(|node| internal::check_trees(&node).is_err())
            .fold(false, |one, other| one | other)
    }

    /// Stops a machine and replaces its disk by an empty one.
    pub(crate) fn wipe(&self, number: u32) {
        self.end(number);
        let machine = self.machine(number);
        let member = machine.running.lock().member.take();
        let mut disks = machine.disks.lock();
        let gone = std::mem::take(&mut disks.gone)
            .into_iter()
            .chain(member)
            .collect();
        let faults = Arc::clone(&disks.faults);
        *disks = Disks {
            gone,
            faults,
            ..Disks::default()
        };
    }

    /// Starts a machine with a lost disk to replace its former member. Returns that member's id, or `None` if
    /// there was none and the machine joins as a new member.
    pub(crate) fn begin_replacing(&self, number: u32) -> Option<String> {
        let lost = {
            let mut disks = self.machine(number).disks.lock();
            disks.replaces = disks.gone.last().cloned();
            disks.replaces.clone()
        };
        self.begin(number);
        lost
    }

    /// The former member that the machine's process replaces.
    pub(crate) fn replaced_by(&self, number: u32) -> Option<String> {
        self.machine(number).disks.lock().replaces.clone()
    }

    /// Restarts a machine as a new member that replaces nobody.
    pub(crate) fn replace_nobody(&self, number: u32) {
        self.machine(number).disks.lock().replaces = None;
        self.end(number);
        self.begin(number);
    }

    /// Takes an image of a machine's disk.
    pub(crate) fn take_image(&self, number: u32) {
        let mut disks = self.machine(number).disks.lock();
        disks.image = Some(disks.own.image());
    }

    /// Makes the next process of a machine use the disk image, if there is one.
    pub(crate) fn insert_image(&self, number: u32) {
        let mut disks = self.machine(number).disks.lock();
        disks.inserted = disks.image.take();
    }

    /// Makes the next process of a machine use its own disk. Stops a process that uses an image.
    pub(crate) fn insert_own_disk(&self, number: u32) {
        if self.machine(number).disks.lock().inserted.is_some() {
            self.end(number);
            self.machine(number).disks.lock().inserted = None;
        }
    }

    /// Ids of all members that left or lost their disk. They never return.
    pub(crate) fn gone(&self) -> Vec<String> {
        self.numbers()
            .flat_map(|number| self.gone_from(number))
            .collect()
    }

    /// Ids of the former members of a machine.
    pub(crate) fn gone_from(&self, number: u32) -> Vec<String> {
        self.machine(number).disks.lock().gone.clone()
    }

    /// Gives a machine an empty disk after its member has left. Restarts it if it was running.
    pub(crate) fn renew(&self, number: u32, left: &str) {
        if self.member(number).as_deref() == Some(left) {
            let runs = self.machine(number).running.lock().is_up;
            self.wipe(number);
            if runs {
                self.begin(number);
            }
        }
    }
}
