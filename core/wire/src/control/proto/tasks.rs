//! Messages for tasks, which run admin operations.

use super::{Epoch, Topology};

/// Starts a task at the receiving member.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct StartTask {
    /// The sender's epoch.
    #[prost(message, optional, tag = "15")]
    pub epoch: Option<Epoch>,
    /// An `AdminOperation` as JSON.
    #[prost(string, tag = "5")]
    pub operation: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct TaskStatus {
    #[prost(uint64, tag = "1")]
    pub id: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct CancelTask {
    #[prost(uint64, tag = "1")]
    pub id: u64,
}

/// The response to `StartTask`, `TaskStatus` and `CancelTask`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TaskReply {
    /// The number of the member that runs the task.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    #[prost(uint64, tag = "2")]
    pub id: u64,
    #[prost(string, tag = "3")]
    pub kind: String,
    /// From 0 to 1.
    #[prost(double, tag = "4")]
    pub progress: f64,
    #[prost(string, tag = "5")]
    pub detail: String,
    #[prost(bool, tag = "6")]
    pub done: bool,
    /// Set if the task failed or was cancelled.
    #[prost(message, optional, tag = "7")]
    pub error: Option<Failure>,
    /// The topology after the start of a task, if it is newer than the sender's.
    #[prost(message, optional, tag = "9")]
    pub topology: Option<Topology>,
}

/// Asks a member whether it has deleted the data of all buckets that were dropped up to this epoch.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct SweepStatus {
    #[prost(message, optional, tag = "1")]
    pub epoch: Option<Epoch>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct SweepReply {
    #[prost(bool, tag = "1")]
    pub swept: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct Failure {
    /// The code of the `ErrorKind`.
    #[prost(string, tag = "1")]
    pub code: String,
    #[prost(string, tag = "2")]
    pub message: String,
    #[prost(bool, tag = "3")]
    pub maybe_applied: bool,
    /// The tag of a detail without data, as in the message `failed`.
    #[prost(uint32, tag = "4")]
    pub detail: u32,
}
