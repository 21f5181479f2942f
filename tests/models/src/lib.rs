//! Model checks with stateright: they explore every reachable state of a small cluster. Planted flaws prove
//! that the checks can fail.

#[cfg(test)]
mod archive;
#[cfg(test)]
mod consensus;
#[cfg(test)]
mod epochs;
#[cfg(test)]
mod founding;
#[cfg(test)]
mod life;
#[cfg(test)]
mod moves;
#[cfg(test)]
mod strong;
#[cfg(test)]
mod turnover;
