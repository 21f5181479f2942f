//! The protobuf control messages, declared in Rust. Field numbers are never reused. Values are not validated
//! here, but by the conversions in the parent module.

#![allow(
    missing_docs,
    reason = "a field is documented where its name does not say everything"
)]

mod agreement;
mod health;
mod inquiry;
mod tasks;
mod topology;

pub use super::buckets::{Bucket, Earlier, Level, PerDataCentre, bucket, earlier, level};
pub use agreement::{
    Accept, Accepted, AskMoves, Ballot, Decree, FetchTopology, Join, JoinReply, Learn, MovesReply,
    Patch, Prepare, Promise, Reached, TopologyReply, Vote,
};
pub use health::{
    Digest, Gossip, GossipDelta, GossipReply, NodeStatus, Peer, State, Status, StatusReply,
};
pub use inquiry::{
    ClusterEvent, EventsReply, Explain, ExplainReply, FetchEvents, HeldRecord, Inspect,
    InspectReply, Persist, PersistReply, ReadAnswer, ReplicaReply,
};
pub use tasks::{CancelTask, Failure, StartTask, SweepReply, SweepStatus, TaskReply, TaskStatus};
pub use topology::{DataCentre, Departing, Epoch, Member, Move, Relocating, Topology};

#[derive(Clone, PartialEq, prost::Message)]
pub struct Control {
    #[prost(
        oneof = "control::Kind",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 32, 33, 34, 35, 36, 37, 40, 41, 42, 43, 44, 45"
    )]
    pub kind: Option<control::Kind>,
}

pub mod control {
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum Kind {
        #[prost(message, tag = "1")]
        Prepare(super::Prepare),
        #[prost(message, tag = "2")]
        Promise(super::Promise),
        #[prost(message, tag = "3")]
        Accept(super::Accept),
        #[prost(message, tag = "4")]
        Accepted(super::Accepted),
        #[prost(message, tag = "5")]
        Learn(super::Learn),
        #[prost(message, tag = "6")]
        FetchTopology(super::FetchTopology),
        #[prost(message, tag = "7")]
        TopologyReply(super::TopologyReply),
        #[prost(message, tag = "8")]
        Join(super::Join),
        #[prost(message, tag = "9")]
        JoinReply(super::JoinReply),
        #[prost(message, tag = "14")]
        Status(super::Status),
        #[prost(message, tag = "15")]
        StatusReply(super::StatusReply),
        #[prost(message, tag = "16")]
        Error(super::Failure),
        #[prost(message, tag = "17")]
        Gossip(super::Gossip),
        #[prost(message, tag = "18")]
        GossipReply(super::GossipReply),
        #[prost(message, tag = "19")]
        GossipDelta(super::GossipDelta),
        #[prost(message, tag = "20")]
        Persist(super::Persist),
        #[prost(message, tag = "21")]
        PersistReply(super::PersistReply),
        #[prost(message, tag = "22")]
        AskMoves(super::AskMoves),
        #[prost(message, tag = "23")]
        MovesReply(super::MovesReply),
        #[prost(message, tag = "32")]
        Inspect(super::Inspect),
        #[prost(message, tag = "33")]
        InspectReply(super::InspectReply),
        #[prost(message, tag = "34")]
        Explain(super::Explain),
        #[prost(message, tag = "35")]
        ExplainReply(super::ExplainReply),
        #[prost(message, tag = "36")]
        FetchEvents(super::FetchEvents),
        #[prost(message, tag = "37")]
        EventsReply(super::EventsReply),
        #[prost(message, tag = "40")]
        StartTask(super::StartTask),
        #[prost(message, tag = "41")]
        TaskStatus(super::TaskStatus),
        #[prost(message, tag = "42")]
        CancelTask(super::CancelTask),
        #[prost(message, tag = "43")]
        TaskReply(super::TaskReply),
        #[prost(message, tag = "44")]
        SweepStatus(super::SweepStatus),
        #[prost(message, tag = "45")]
        SweepReply(super::SweepReply),
    }
}
