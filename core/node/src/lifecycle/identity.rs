//! The node's identity: a stable id and the number of its starts. Both are stored in the engine.

#![deny(clippy::indexing_slicing, reason = "this code reads outside input")]

use bytes::Bytes;

use crate::life::Incarnation;
use ringkeep_base::Env;
use ringkeep_base::error::{Error, Result};
use ringkeep_storage::key::meta_key;
use ringkeep_storage::{Batch, Engine};

const ID: &str = "node/id";
const START: &str = "node/start";
/// Letters of an id. Only consonants, so that ids form no words. 20^16 ids make collisions negligible.
const LETTERS: &[u8; 20] = b"bcdfghjklmnpqrstvwxz";
const ID_LETTERS: usize = 16;

/// A node's identity for one run.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    /// The stable id, drawn at the first start.
    pub(crate) id: String,
    /// Number of starts, including this one.
    pub(crate) start: u64,
    /// Random number of this run. Tells apart two processes with the same start number, such as clones.
    pub(crate) nonce: u64,
}

impl Identity {
    /// The id in a directory. `None` if no node has used it.
    pub(crate) fn stored_id(engine: &dyn Engine) -> Result<Option<String>> {
        let Some(bytes) = engine.get(&meta_key(ID))? else {
            return Ok(None);
        };
        let damaged = |_| Error::corrupt("the node's id in the data directory is not text");
        String::from_utf8(bytes.to_vec()).map(Some).map_err(damaged)
    }

    /// Loads the identity, and increments the start number. Durable on return. A new node takes the id that the
    /// cluster has admitted, or draws one.
    ///
    /// # Errors
    /// `Corruption` if a stored entry is malformed, and errors of the engine.
    pub(crate) async fn start(
        engine: &dyn Engine,
        env: &Env,
        incarnation: &Incarnation,
    ) -> Result<Self> {
        let id = match Self::stored_id(engine)? {
            Some(id) => id,
            None => match incarnation {
                Incarnation::Successor(id) => id.clone(),
                _ => draw_id(env),
            },
        };
        let last = match engine.get(&meta_key(START))? {
            Some(bytes) => u64::from_be_bytes(bytes.as_ref().try_into().map_err(|_| {
                Error::corrupt(format!(
                    "the start number has {} bytes instead of 8",
                    bytes.len()
                ))
            })?),
            None => 0,
        };
        let start = last + 1;
        let mut batch = Batch::new();
        batch.put(meta_key(ID), Bytes::copy_from_slice(id.as_bytes()));
        batch.put(
            meta_key(START),
            Bytes::copy_from_slice(&start.to_be_bytes()),
        );
        let lsn = engine.apply(batch)?;
        engine.synced(lsn).await?;
        Ok(Self {
            id,
            start,
            nonce: env.random(),
        })
    }
}

fn draw_id(env: &Env) -> String {
    let letter = || usize::try_from(env.random_below(LETTERS.len() as u64)).unwrap_or(0);
    (0..ID_LETTERS)
        .filter_map(|_| LETTERS.get(letter()).map(|byte| char::from(*byte)))
        .collect()
}
