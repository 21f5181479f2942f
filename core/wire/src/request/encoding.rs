//! The binary layouts of requests. A large value or record comes last, so that it is sent without a copy.

use bytes::{BufMut, Bytes};

use super::{GcRequest, Request};
use crate::codec::{Reader, put_epoch, put_short_bytes};
use crate::frame::Kind;
use crate::ingest::Ingest;
use crate::layout::Layout;
use crate::layout::{Field, Fixed};
use crate::listing::Listing;
use crate::merkle::MerkleRequest;
use crate::message::{EMPTY, KEY_BYTES_MAX, Route, put_expiry, read_expiry};
use crate::shipment::Shipment;
use crate::strong::TRANSACTIONS_MAX;
use crate::strong::{Ballot, put_updates, read_updates};
use crate::transaction::Transact;
use ringkeep_base::error::{Error, Result};
use ringkeep_causality::Payload;
use ringkeep_ring::RequestedLevel;

impl Request {
    /// Appends the message to `head`, except for a large last field, which is returned and follows `head`.
    pub fn encode<'a>(&'a self, head: &mut Vec<u8>) -> &'a Bytes {
        match self {
            Self::Apply {
                route,
                key,
                captured,
                record,
            } => {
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
            Self::Read {
                route,
                key,
                need,
                timeout_ms,
                reply_bytes_max,
            } => {
                route.put(head);
                need.put(head);
                head.put_u32_le(*timeout_ms);
                head.put_u32_le(*reply_bytes_max);
                put_short_bytes(head, key);
            }
            Self::Write { .. } => return self.encode_write(head),
            Self::Page(request) => request.put(head),
            Self::Scan(request) => request.put(head),
            Self::Collect(request) => request.put(head),
            Self::Merkle(request) => request.put(head),
            Self::Ship(shipment) => {
                head.put_u32_le(shipment.raw_bytes);
                return &shipment.packed;
            }
            Self::Ingest(ingest) => return ingest.encode(head),
            Self::Control(bytes) => return bytes,
            Self::Transact(batch) => return batch.put(head),
            Self::Replicate { epoch, updates } => {
                put_epoch(head, *epoch);
                return put_updates(head, updates);
            }
            Self::Ballot(ballot) => ballot.put(head),
            Self::Lease(request) => request.put(head),
            Self::Confirm(terms) => Field::<Fixed>::put_field(terms, head),
            Self::Feed(request) => request.put(head),
            Self::List(listing) => listing.put(head),
        }
        &EMPTY
    }

    fn encode_write<'a>(&'a self, head: &mut Vec<u8>) -> &'a Bytes {
        let Self::Write {
            route,
            key,
            change,
            expires,
            context,
            need,
            floor,
            timeout_ms,
        } = self
        else {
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
            Payload::Tombstone => (0, &EMPTY),
            Payload::Value(value) => (1, value),
        };
        head.put_u8(tag);
        value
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
                reply_bytes_max: reader.u32()?,
                key: reader.short_bytes(KEY_BYTES_MAX)?,
            },
            Kind::Write => Self::decode_write(&mut reader)?,
            Kind::Page => Self::Page(Layout::read(&mut reader)?),
            Kind::Scan => Self::Scan(Layout::read(&mut reader)?),
            Kind::Collect => match GcRequest::read(&mut reader)? {
                GcRequest {
                    confirmed: None,
                    order: Some(_),
                    ..
                } => {
                    return Err(Error::corrupt(
                        "message requests the removal of keys that were not confirmed",
                    ));
                }
                request => Self::Collect(request),
            },
            Kind::Merkle => Self::Merkle(MerkleRequest::read(&mut reader)?),
            Kind::Ship => Self::Ship(Shipment {
                raw_bytes: reader.u32()?,
                packed: reader.rest(usize::MAX)?,
            }),
            Kind::Ingest => Self::Ingest(Ingest::read(&mut reader)?),
            Kind::ControlRequest => Self::Control(reader.rest(usize::MAX)?),
            Kind::Transact => Self::Transact(Transact::read(&mut reader)?),
            Kind::Replicate => Self::Replicate {
                epoch: reader.epoch()?,
                updates: read_updates(&mut reader)?,
            },
            Kind::Ballot => Self::Ballot(Ballot::read(&mut reader)?),
            Kind::Confirm => Self::Confirm(Field::<Fixed>::read_field(
                &mut reader,
                (TRANSACTIONS_MAX, ((), ())),
            )?),
            Kind::Lease => Self::Lease(Layout::read(&mut reader)?),
            Kind::Feed => Self::Feed(Layout::read(&mut reader)?),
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
            context: if reader.bool()? {
                Some(reader.short_bytes(usize::MAX)?)
            } else {
                None
            },
            change: if reader.bool()? {
                Payload::Value(reader.rest(crate::VALUE_BYTES_MAX)?)
            } else {
                Payload::Tombstone
            },
        })
    }
}
