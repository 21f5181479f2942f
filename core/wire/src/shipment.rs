//! A shipment carries batches of `Ingest` to another data centre, in one compressed message. The receiver passes
//! each to its owners there, so that a write crosses the link only once.

use bytes::Bytes;
use lz4_flex::block;

use super::codec::Reader;
use super::ingest::Ingest;
use super::layout::{Layout, layout};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::NodeNumber;

/// Maximum size of an uncompressed shipment in bytes.
pub(super) const SHIPMENT_BYTES_MAX: usize = crate::MERGED_BYTES_MAX;
/// Maximum number of owners of a record in one data centre.
pub const SHIPMENT_OWNERS_MAX: usize = 7;
/// The maximum compression ratio of the LZ4 format.
const EXPANSION_MAX: usize = 255;

/// A batch in a shipment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShippedBatch {
    /// The owners in the receiver's data centre that should get the records, at most 7.
    pub owners: Vec<NodeNumber>,
    /// The records.
    pub batch: Ingest,
}

layout!(ShippedBatch {
    owners: (SHIPMENT_OWNERS_MAX, ()),
    batch
});

/// A compressed list of batches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shipment {
    /// Size before compression in bytes.
    pub(super) raw_bytes: u32,
    pub(super) packed: Bytes,
}

impl Shipment {
    /// Compresses records into a shipment.
    ///
    /// # Errors
    /// `InvalidArgument` if the records are too large for one shipment.
    pub fn pack(batches: &[ShippedBatch]) -> Result<Self> {
        let mut raw = Vec::new();
        for batch in batches {
            batch.put(&mut raw);
        }
        match u32::try_from(raw.len()) {
            Ok(raw_bytes) if raw.len() <= SHIPMENT_BYTES_MAX => Ok(Self {
                raw_bytes,
                packed: block::compress(&raw).into(),
            }),
            _ => Err(Error::invalid(format!(
                "a shipment of {} bytes, more than {SHIPMENT_BYTES_MAX}",
                raw.len()
            ))),
        }
    }

    /// Size after compression in bytes.
    #[must_use]
    pub fn packed_bytes(&self) -> usize {
        self.packed.len()
    }

    /// Decompresses the records. Rejects an impossible size before it allocates.
    ///
    /// # Errors
    /// `Corruption` if the shipment is invalid.
    pub fn unpack(&self) -> Result<Vec<ShippedBatch>> {
        let raw_bytes = usize::try_from(self.raw_bytes).unwrap_or(usize::MAX);
        if raw_bytes > SHIPMENT_BYTES_MAX.min(self.packed.len().saturating_mul(EXPANSION_MAX)) {
            let packed = self.packed.len();
            return Err(Error::corrupt(format!(
                "a shipment of {packed} bytes claims to contain {raw_bytes}"
            )));
        }
        let raw = block::decompress(&self.packed, raw_bytes)
            .map_err(|fault| Error::corrupt(format!("a shipment: {fault}")))?;
        if raw.len() != raw_bytes {
            return Err(Error::corrupt(format!(
                "a shipment of {} bytes, not {raw_bytes}",
                raw.len()
            )));
        }
        let mut reader = Reader::new(raw.into());
        std::iter::from_fn(|| (reader.left() > 0).then(|| ShippedBatch::read(&mut reader)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Route;
    use ringkeep_base::ids::{BucketId, Epoch, PartitionId, Time, TraceId};

    fn records() -> Vec<ShippedBatch> {
        let route = Route {
            bucket: BucketId(3),
            partition: PartitionId(9),
            epoch: Epoch { era: 0, number: 7 },
            sloppy: false,
            trace: TraceId::default(),
        };
        let record = |number: u32| ShippedBatch {
            owners: vec![NodeNumber(number), NodeNumber(number + 1)],
            batch: Ingest {
                route,
                captured: Time(u64::from(number)),
                records: vec![(format!("k{number}").into(), vec![7; 1_000].into())],
            },
        };
        (1..=20).map(record).collect()
    }

    #[test]
    fn records_come_out_as_they_went_in_and_take_less_room() {
        let shipment = Shipment::pack(&records()).unwrap();
        assert_eq!(shipment.unpack().unwrap(), records());
        assert!(
            shipment.packed_bytes() < 2_000,
            "{}",
            shipment.packed_bytes()
        );
        assert_eq!(Shipment::pack(&[]).unwrap().unpack().unwrap(), []);
    }

    #[test]
    fn a_shipment_that_claims_more_than_it_can_hold_makes_no_room() {
        let sound = Shipment::pack(&records()).unwrap();
        for raw_bytes in [
            0,
            1,
            sound.raw_bytes - 1,
            sound.raw_bytes + 1,
            16 << 20,
            u32::MAX,
        ] {
            let lie = Shipment {
                raw_bytes,
                packed: sound.packed.clone(),
            };
            assert!(lie.unpack().is_err(), "{raw_bytes}");
        }
    }

    #[test]
    fn no_damage_is_more_than_an_error() {
        let sound = Shipment::pack(&records()).unwrap();
        for at in 0..sound.packed.len() {
            for bit in 0..8 {
                let mut packed = sound.packed.to_vec();
                packed[at] ^= 1 << bit;
                // Any result will do: the frame's checksum detects damage. It must only not panic or hang.
                let _ended = Shipment {
                    raw_bytes: sound.raw_bytes,
                    packed: packed.into(),
                }
                .unpack();
            }
        }
    }
}
