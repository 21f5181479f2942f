//! The binary layouts of requests. A large value or record comes last, so that it is sent without a copy.

use bytes::{BufMut, Bytes};

use super::Request;
use crate::codec::{Reader, flag, flagged, put_epoch, put_short_bytes, read_flags};
use crate::frame::Kind;
use crate::ingest::Ingest;
use crate::listing::Listing;
use crate::merkle::MerkleRequest;
use crate::message::{
    EMPTY, KEY_BYTES_MAX, Mutation, POSITION_BYTES_MAX, RequestedLevel, Route, SettledItem, put_expiry,
    read_expiry,
};
use crate::shipment::Shipment;
use crate::strong::{Ballot, LeaseRequest, put_updates, read_updates};
use crate::transaction::Transact;
use ringkeep_base::error::{Error, Result};

const FLAG_INCLUSIVE: u8 = 1;
const FLAG_CONTENTS: u8 = 2;
const FLAG_PARTITION: u8 = 4;
const FLAG_BUCKET: u8 = 8;
const FLAG_SLOPPY: u8 = 16;
const FLAG_CONFIRMED: u8 = 1;
const FLAG_ORDER: u8 = 2;
const FLAG_COUNTS: u8 = 32;

impl Request {
    /// Appends the message to `head`, except for a large last field, which is returned and follows `head`.
    pub fn encode<'a>(&'a self, head: &mut Vec<u8>) -> &'a Bytes {
        match self {
            Self::Apply { route, key, captured, record } => {
                route.put(head);
                head.put_u64_le(captured.0);
                put_short_bytes(head, key);
                return record;
            }
            Self::Fetch { route, key, full } => {
                route.put(head);
                head.put_u8(u8::from(*full));
                put_short_bytes(head, key);
            }
            Self::Read { route, key, need, timeout_ms } => {
                route.put(head);
                need.put(head);
                head.put_u32_le(*timeout_ms);
                put_short_bytes(head, key);
            }
            Self::Write { .. } => return self.encode_write(head),
            Self::Page { .. } => return self.encode_page(head),
            Self::Scan { .. } => return self.encode_scan(head),
            Self::Collect { .. } => return self.encode_collect(head),
            Self::Merkle(request) => request.put(head),
            Self::Ship(shipment) => {
                head.put_u32_le(shipment.raw_bytes);
                return &shipment.packed;
            }
            Self::Ingest(ingest) => ingest.put(head),
            Self::Control(bytes) => return bytes,
            Self::Transact(batch) => return batch.put(head),
            Self::Replicate { epoch, updates } => {
                put_epoch(head, *epoch);
                return put_updates(head, updates);
            }
            Self::Ballot(ballot) => ballot.put(head),
            Self::Lease(request) => request.put(head),
            Self::List(listing) => listing.put(head),
        }
        &EMPTY
    }

    fn encode_write<'a>(&'a self, head: &mut Vec<u8>) -> &'a Bytes {
        let Self::Write { route, key, change, expires, context, need, floor, timeout_ms } = self else {
            return &EMPTY;
        };
        route.put(head);
        need.put(head);
        head.put_u64_le(floor.0);
        head.put_u32_le(*timeout_ms);
        put_expiry(head, *expires);
        put_short_bytes(head, key);
        head.put_u8(u8::from(context.is_some()));
        if let Some(context) = context {
            put_short_bytes(head, context);
        }
        let (tag, value) = match change {
            Mutation::Tombstone => (0, &EMPTY),
            Mutation::Value(value) => (1, value),
        };
        head.put_u8(tag);
        value
    }

    fn encode_page<'a>(&'a self, head: &mut Vec<u8>) -> &'a Bytes {
        let Self::Page {
            epoch,
            trace,
            partition,
            bucket,
            after,
            inclusive,
            end,
            prefix,
            items_max,
            bytes_max,
            records,
            sloppy,
            counts,
        } = self
        else {
            return &EMPTY;
        };
        put_epoch(head, *epoch);
        head.put_u64_le(trace.0);
        let mut flags = flag(*inclusive, FLAG_INCLUSIVE) | flag(*records, FLAG_CONTENTS);
        flags |= flag(partition.is_some(), FLAG_PARTITION) | flag(bucket.is_some(), FLAG_BUCKET);
        flags |= flag(*sloppy, FLAG_SLOPPY) | flag(*counts, FLAG_COUNTS);
        head.put_u8(flags);
        head.put_u16_le(partition.unwrap_or_default().0);
        head.put_u32_le(bucket.unwrap_or_default().0);
        head.put_u32_le(*items_max);
        head.put_u32_le(*bytes_max);
        [after, end, prefix].into_iter().for_each(|bytes| put_short_bytes(head, bytes));
        &EMPTY
    }

    fn encode_collect<'a>(&'a self, head: &mut Vec<u8>) -> &'a Bytes {
        let Self::Collect { epoch, partition, bucket, confirmed, order, items } = self else {
            return &EMPTY;
        };
        put_epoch(head, *epoch);
        head.put_u16_le(partition.0);
        head.put_u32_le(bucket.0);
        head.put_u8(flag(confirmed.is_some(), FLAG_CONFIRMED) | flag(order.is_some(), FLAG_ORDER));
        head.put_u64_le(confirmed.unwrap_or_default().0);
        head.put_u64_le(order.unwrap_or_default().0);
        head.put_u16_le(u16::try_from(items.len()).expect("a sender keeps to SETTLED_ITEMS_MAX"));
        items.iter().for_each(|item| item.put(head));
        &EMPTY
    }

    fn encode_scan<'a>(&'a self, head: &mut Vec<u8>) -> &'a Bytes {
        let Self::Scan {
            bucket,
            epoch,
            trace,
            after,
            inclusive,
            end,
            prefix,
            items_max,
            bytes_max,
            need,
            timeout_ms,
            values,
            sloppy,
        } = self
        else {
            return &EMPTY;
        };
        head.put_u32_le(bucket.0);
        put_epoch(head, *epoch);
        head.put_u64_le(trace.0);
        let flags = flag(*inclusive, FLAG_INCLUSIVE) | flag(*values, FLAG_CONTENTS);
        head.put_u8(flags | flag(*sloppy, FLAG_SLOPPY));
        need.put(head);
        head.put_u32_le(*timeout_ms);
        head.put_u32_le(*items_max);
        head.put_u32_le(*bytes_max);
        [after, end, prefix].into_iter().for_each(|bytes| put_short_bytes(head, bytes));
        &EMPTY
    }

    /// Decodes a request. Its fields are slices of `body`.
    ///
    /// # Errors
    /// `Corruption` if the body is invalid or exceeds a limit, or if `kind` is not a request.
    pub fn decode(kind: Kind, body: Bytes) -> Result<Self> {
        let mut reader = Reader::new(body);
        let request = match kind {
            Kind::Apply => Self::Apply {
                route: Route::read(&mut reader)?,
                captured: reader.time()?,
                key: reader.short_bytes(KEY_BYTES_MAX)?,
                record: reader.rest(usize::MAX)?,
            },
            Kind::Fetch => Self::Fetch {
                route: Route::read(&mut reader)?,
                full: reader.bool()?,
                key: reader.short_bytes(KEY_BYTES_MAX)?,
            },
            Kind::Read => Self::Read {
                route: Route::read(&mut reader)?,
                need: RequestedLevel::read(&mut reader)?,
                timeout_ms: reader.u32()?,
                key: reader.short_bytes(KEY_BYTES_MAX)?,
            },
            Kind::Write => Self::decode_write(&mut reader)?,
            Kind::Page => Self::decode_page(&mut reader)?,
            Kind::Scan => Self::decode_scan(&mut reader)?,
            Kind::Collect => Self::decode_collect(&mut reader)?,
            Kind::Roots | Kind::Trees | Kind::Sums | Kind::Leaves | Kind::Records => {
                Self::Merkle(MerkleRequest::read(kind, &mut reader)?)
            }
            Kind::Ship => Self::Ship(Shipment { raw_bytes: reader.u32()?, packed: reader.rest(usize::MAX)? }),
            Kind::Ingest => Self::Ingest(Ingest::read(&mut reader)?),
            Kind::ControlRequest => Self::Control(reader.rest(usize::MAX)?),
            Kind::Transact => Self::Transact(Transact::read(&mut reader)?),
            Kind::Replicate => {
                Self::Replicate { epoch: reader.epoch()?, updates: read_updates(&mut reader)? }
            }
            Kind::Ballot => Self::Ballot(Ballot::read(&mut reader)?),
            Kind::Lease => Self::Lease(LeaseRequest::read(&mut reader)?),
            Kind::List => Self::List(Listing::read(&mut reader)?),
            other => return Err(Error::corrupt(format!("{other:?} is not a request"))),
        };
        reader.end()?;
        Ok(request)
    }

    fn decode_write(reader: &mut Reader) -> Result<Self> {
        Ok(Self::Write {
            route: Route::read(reader)?,
            need: RequestedLevel::read(reader)?,
            floor: reader.time()?,
            timeout_ms: reader.u32()?,
            expires: read_expiry(reader)?,
            key: reader.short_bytes(KEY_BYTES_MAX)?,
            context: if reader.bool()? { Some(reader.short_bytes(usize::MAX)?) } else { None },
            change: if reader.bool()? {
                Mutation::Value(reader.rest(crate::VALUE_BYTES_MAX)?)
            } else {
                Mutation::Tombstone
            },
        })
    }

    fn decode_page(reader: &mut Reader) -> Result<Self> {
        let (epoch, trace) = (reader.epoch()?, reader.trace()?);
        let known = FLAG_INCLUSIVE | FLAG_CONTENTS | FLAG_PARTITION | FLAG_BUCKET | FLAG_SLOPPY | FLAG_COUNTS;
        let flags = read_flags(reader, known)?;
        let (partition, bucket) = (reader.partition()?, reader.bucket()?);
        Ok(Self::Page {
            epoch,
            trace,
            partition: flagged(partition, flags & FLAG_PARTITION != 0)?,
            bucket: flagged(bucket, flags & FLAG_BUCKET != 0)?,
            inclusive: flags & FLAG_INCLUSIVE != 0,
            records: flags & FLAG_CONTENTS != 0,
            sloppy: flags & FLAG_SLOPPY != 0,
            counts: flags & FLAG_COUNTS != 0,
            items_max: reader.u32()?,
            bytes_max: reader.u32()?,
            after: reader.short_bytes(POSITION_BYTES_MAX)?,
            end: reader.short_bytes(POSITION_BYTES_MAX)?,
            prefix: reader.short_bytes(KEY_BYTES_MAX)?,
        })
    }

    fn decode_collect(reader: &mut Reader) -> Result<Self> {
        let (epoch, partition, bucket) = (reader.epoch()?, reader.partition()?, reader.bucket()?);
        let flags = read_flags(reader, FLAG_CONFIRMED | FLAG_ORDER)?;
        let confirmed = flagged(reader.time()?, flags & FLAG_CONFIRMED != 0)?;
        let order = flagged(reader.time()?, flags & FLAG_ORDER != 0)?;
        if order.is_some() && confirmed.is_none() {
            return Err(Error::corrupt("message requests the removal of keys that were not confirmed"));
        }
        let items = SettledItem::read_all(reader)?;
        Ok(Self::Collect { epoch, partition, bucket, confirmed, order, items })
    }

    fn decode_scan(reader: &mut Reader) -> Result<Self> {
        let (bucket, epoch, trace) = (reader.bucket()?, reader.epoch()?, reader.trace()?);
        let flags = read_flags(reader, FLAG_INCLUSIVE | FLAG_CONTENTS | FLAG_SLOPPY)?;
        Ok(Self::Scan {
            bucket,
            epoch,
            trace,
            inclusive: flags & FLAG_INCLUSIVE != 0,
            values: flags & FLAG_CONTENTS != 0,
            sloppy: flags & FLAG_SLOPPY != 0,
            need: RequestedLevel::read(reader)?,
            timeout_ms: reader.u32()?,
            items_max: reader.u32()?,
            bytes_max: reader.u32()?,
            after: reader.short_bytes(KEY_BYTES_MAX)?,
            end: reader.short_bytes(KEY_BYTES_MAX)?,
            prefix: reader.short_bytes(KEY_BYTES_MAX)?,
        })
    }
}
