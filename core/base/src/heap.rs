//! Returns freed memory to the system.
//!
//! glibc has a heap for each thread, and each stays as large as it once was. After a deployment, a node used 12 MiB, and
//! its heaps had 63. Other allocators return their free pages by themselves.

/// Trims the heaps whenever the process has grown by a step. A process that does not grow pays nothing.
#[derive(Debug)]
pub struct Trimmer {
    step_bytes: u64,
    /// The smallest size of the process since the last trim.
    lowest_bytes: u64,
}

impl Trimmer {
    /// Returns `None` if the platform needs none.
    #[must_use]
    pub fn new(step_bytes: u64) -> Option<Self> {
        if !cfg!(all(target_os = "linux", target_env = "gnu")) {
            return None;
        }
        Some(Self {
            step_bytes,
            lowest_bytes: anonymous_bytes()?,
        })
    }

    /// Looks at the size of the process. May block for milliseconds.
    pub fn trim_if_grown(&mut self) {
        let Some(bytes) = anonymous_bytes() else {
            return;
        };
        self.lowest_bytes = self.lowest_bytes.min(bytes);
        if bytes - self.lowest_bytes >= self.step_bytes {
            ringkeep_platform::machine::trim_heaps();
            self.lowest_bytes = anonymous_bytes().unwrap_or(bytes);
        }
    }
}

/// The resident memory of this process, without its mapped files. Only Linux tells it.
#[must_use]
pub fn anonymous_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_blocks_between_used_ones_return_to_the_system() {
        let Some(mut trimmer) = Trimmer::new(8 << 20) else {
            return;
        };
        let blocks: Vec<_> = (0..4_096).map(|_| vec![1_u8; 64 << 10]).collect();
        let kept: Vec<_> = blocks.into_iter().rev().step_by(16).collect();
        let before = anonymous_bytes().unwrap();
        trimmer.trim_if_grown();
        assert!(anonymous_bytes().unwrap() + (100 << 20) < before);
        drop(std::hint::black_box(kept));
    }
}
