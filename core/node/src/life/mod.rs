//! The life of a member.

mod set_aside;

pub(crate) use set_aside::SetAside;
