//! Shipments replicate many records to another data centre in one compressed message. The receiver merges the
//! records that it owns and forwards the others, so that each write crosses the link only once.

use bytes::{BufMut, Bytes};
use lz4_flex::block;

use super::codec::{Reader, put_long_bytes, put_short_bytes};
use super::layout::Layout;
use super::message::{KEY_BYTES_MAX, Route};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{NodeNumber, Time};

/// Maximum size of an uncompressed shipment in bytes.
pub(super) const SHIPMENT_BYTES_MAX: usize = 17 << 20;
/// Maximum number of owners of a record in one data centre.
pub const SHIPMENT_OWNERS_MAX: usize = 7;
/// The maximum compression ratio of the LZ4 format.
const EXPANSION_MAX: usize = 255;

/// A record in a shipment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShippedRecord {
    /// The bucket and partition of the key.
    pub route: Route,
    /// When the sender read the record.
    pub captured: Time,
    /// The owners in the receiver's data centre that should get the record, 1 to 7.
    pub owners: Vec<NodeNumber>,
    /// The key.
    pub key: Bytes,
    /// The encoded record.
    pub record: Bytes,
}

/// A compressed list of records.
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
    pub fn pack(records: &[ShippedRecord]) -> Result<Self> {
        let mut raw = Vec::new();
        for shipped in records {
            shipped.route.put(&mut raw);
            raw.put_u64_le(shipped.captured.0);
            raw.put_u8(u8::try_from(shipped.owners.len()).unwrap_or(u8::MAX));
            shipped.owners.iter().for_each(|owner| raw.put_u32_le(owner.0));
            put_short_bytes(&mut raw, &shipped.key);
            put_long_bytes(&mut raw, &shipped.record);
        }
        match u32::try_from(raw.len()) {
            Ok(raw_bytes) if raw.len() <= SHIPMENT_BYTES_MAX => {
                Ok(Self { raw_bytes, packed: block::compress(&raw).into() })
            }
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
    pub fn unpack(&self) -> Result<Vec<ShippedRecord>> {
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
            return Err(Error::corrupt(format!("a shipment of {} bytes, not {raw_bytes}", raw.len())));
        }
        let mut reader = Reader::new(raw.into());
        let mut records = Vec::new();
        while reader.left() > 0 {
            records.push(ShippedRecord {
                route: Route::read(&mut reader)?,
                captured: reader.time()?,
                owners: read_owners(&mut reader)?,
                key: reader.short_bytes(KEY_BYTES_MAX)?,
                record: reader.long_bytes(usize::MAX)?,
            });
        }
        Ok(records)
    }
}

fn read_owners(reader: &mut Reader) -> Result<Vec<NodeNumber>> {
    let count = usize::from(reader.u8()?);
    if count == 0 || count > SHIPMENT_OWNERS_MAX {
        return Err(Error::corrupt(format!("a record for {count} owners, not 1 to {SHIPMENT_OWNERS_MAX}")));
    }
    (0..count).map(|_| reader.u32().map(NodeNumber)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkeep_base::ids::{BucketId, Epoch, PartitionId, TraceId};

    fn records() -> Vec<ShippedRecord> {
        let route = Route {
            bucket: BucketId(3),
            partition: PartitionId(9),
            epoch: Epoch { era: 0, number: 7 },
            sloppy: false,
            trace: TraceId::default(),
        };
        let record = |number: u32| ShippedRecord {
            route,
            captured: Time(u64::from(number)),
            owners: vec![NodeNumber(number), NodeNumber(number + 1)],
            key: Bytes::from(format!("k{number}")),
            record: Bytes::from(vec![7; 1_000]),
        };
        (1..=20).map(record).collect()
    }

    #[test]
    fn records_come_out_as_they_went_in_and_take_less_room() {
        let shipment = Shipment::pack(&records()).unwrap();
        assert_eq!(shipment.unpack().unwrap(), records());
        assert!(shipment.packed_bytes() < 2_000, "{}", shipment.packed_bytes());
        assert_eq!(Shipment::pack(&[]).unwrap().unpack().unwrap(), []);
    }

    #[test]
    fn a_shipment_that_claims_more_than_it_can_hold_makes_no_room() {
        let sound = Shipment::pack(&records()).unwrap();
        for raw_bytes in [0, 1, sound.raw_bytes - 1, sound.raw_bytes + 1, 16 << 20, u32::MAX] {
            let lie = Shipment { raw_bytes, packed: sound.packed.clone() };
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
                let _ended = Shipment { raw_bytes: sound.raw_bytes, packed: packed.into() }.unpack();
            }
        }
    }
}
