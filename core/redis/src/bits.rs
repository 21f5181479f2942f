//! The commands on the bits of strings. Bit 0 is the highest of the first byte.

use std::ops::Range;

use bytes::Bytes;

use super::arguments::{Args, index, refusal, syntax_error};
use super::collection::delete;
use super::context::Context;
use ringkeep_commands::{
    Done, Expiry, FoundValue, Reply, Stop, ValueError, get_string, number, put_string,
};

const BAD_OFFSET: &str = "bit offset is not an integer or out of range";
/// The offsets that Redis accepts.
const OFFSETS: Range<u64> = 0..1 << 32;

fn value(cx: &mut Context<'_>, key: &Bytes) -> Result<Option<Bytes>, Stop> {
    Ok(get_string(cx.view, key)?.map(|found| found.value))
}

/// Parses an offset, which counts in steps of this many bits.
fn offset(text: &[u8], step: u64) -> Result<u64, Stop> {
    let offset = number(text).and_then(|offset| u64::try_from(offset).ok()?.checked_mul(step));
    offset
        .filter(|offset| OFFSETS.contains(offset))
        .ok_or_else(|| refusal(BAD_OFFSET))
}

fn bit(bytes: &[u8], at: u64) -> bool {
    bytes
        .get(index(at / 8))
        // The shift makes the bit the highest one.
        .is_some_and(|byte| byte << (at % 8) >= 0x80)
}

fn set_bit(bytes: &mut [u8], at: u64, is_set: bool) {
    if let Some(byte) = bytes.get_mut(index(at / 8)) {
        *byte = *byte & !(0x80 >> (at % 8)) | u8::from(is_set) << (7 - at % 8);
    }
}

/// A copy of a value with at least this many bits, and the expiry that it keeps.
fn grown(
    cx: &Context<'_>,
    before: Option<&FoundValue>,
    bits: u64,
) -> Result<(Vec<u8>, Expiry), Stop> {
    let length = index(bits.div_ceil(8));
    let mut bytes = before.map(|found| found.value.to_vec()).unwrap_or_default();
    if length > cx.view.value_bytes_max() {
        return Err(ValueError::TooLong.into());
    }
    bytes.resize(length.max(bytes.len()), 0);
    Ok((
        bytes,
        if before.is_some() {
            Expiry::Keep
        } else {
            Expiry::Bucket
        },
    ))
}

pub(crate) fn getbit(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let at = offset(args.at(1), 1)?;
    Ok(Reply::Integer(
        bit(&value(cx, args.at(0))?.unwrap_or_default(), at).into(),
    ))
}

pub(crate) fn setbit(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let at = offset(args.at(1), 1)?;
    let Some(new @ 0..=1) = number(args.at(2)) else {
        return Err(refusal("bit is not an integer or out of range"));
    };
    let before = get_string(cx.view, args.at(0))?;
    let (mut bytes, expiry) = grown(cx, before.as_ref(), at + 1)?;
    let old = bit(&bytes, at);
    set_bit(&mut bytes, at, new == 1);
    put_string(cx.view, args.at(0), bytes.into(), expiry)?;
    Ok(Reply::Integer(old.into()))
}

/// The bits between two positions in a value of this length. The positions are bytes, unless `unit` says `BIT`.
fn span(first: i64, last: i64, unit: Option<&Bytes>, bytes: usize) -> Result<Range<u64>, Stop> {
    let step = match unit {
        Some(unit) if unit.eq_ignore_ascii_case(b"BIT") => 1,
        Some(unit) if !unit.eq_ignore_ascii_case(b"BYTE") => return Err(syntax_error()),
        _ => 8,
    };
    let length = bytes as u64 * 8 / step;
    let place =
        |at: i64| u64::try_from(at).unwrap_or_else(|_| length.saturating_sub(at.unsigned_abs()));
    let end = (place(last) + 1).min(length);
    Ok(place(first).min(end) * step..end * step)
}

/// Splits a range into the bits before its whole words, those words, and the bits after them.
fn words<'a>(bytes: &'a [u8], bits: &Range<u64>) -> (Range<u64>, &'a [[u8; 8]], Range<u64>) {
    let start = bits.start.next_multiple_of(8).min(bits.end);
    let words = bytes
        .get(index(start / 8)..index(bits.end / 8))
        .unwrap_or_default()
        .as_chunks()
        .0;
    (
        bits.start..start,
        words,
        start + 64 * words.len() as u64..bits.end,
    )
}

pub(crate) fn bitcount(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let Some(bytes) = value(cx, args.at(0))? else {
        return Ok(Reply::Integer(0));
    };
    let (first, last) = match args.len() {
        1 => (0, -1),
        3 | 4 => (args.integer(1)?, args.integer(2)?),
        _ => return Err(syntax_error()),
    };
    // `span` could clamp both negative positions to the start, and so turn an empty range into one that is not.
    if last < first && first < 0 {
        return Ok(Reply::Integer(0));
    }
    cx.view.work(bytes.len())?;
    let (before, words, after) = words(&bytes, &span(first, last, args.0.get(3), bytes.len())?);
    let whole = words
        .iter()
        .map(|word| u64::from(u64::from_ne_bytes(*word).count_ones()))
        .sum::<u64>();
    Ok(Reply::count(
        whole + before.chain(after).filter(|at| bit(&bytes, *at)).count() as u64,
    ))
}

pub(crate) fn bitpos(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let wanted = match args.integer(1)? {
        wanted @ 0..=1 => wanted == 1,
        _ => return Err(refusal("The bit argument must be 1 or 0.")),
    };
    let Some(bytes) = value(cx, args.at(0))? else {
        return Ok(Reply::Integer(if wanted { -1 } else { 0 }));
    };
    if args.len() > 5 {
        return Err(syntax_error());
    }
    let first = if args.len() > 2 { args.integer(2)? } else { 0 };
    let unit = args.0.get(4);
    // An invalid unit is reported before an invalid end.
    span(0, 0, unit, 0)?;
    let last = if args.len() > 3 { args.integer(3)? } else { -1 };
    let bits = span(first, last, unit, bytes.len())?;
    cx.view.work(bytes.len())?;
    let (before, words, _) = words(&bytes, &bits);
    // A word without the wanted bit.
    let other = if wanted { 0 } else { u64::MAX };
    let skipped = words
        .iter()
        .take_while(|word| u64::from_ne_bytes(**word) == other)
        .count() as u64;
    let rest = before.end + 64 * skipped..bits.end;
    Ok(
        match before.chain(rest).find(|at| bit(&bytes, *at) == wanted) {
            Some(at) => Reply::count(at),
            // Without an end, zeros follow the value.
            None if !wanted && args.len() < 4 && !bits.is_empty() => Reply::count(bits.end),
            None => Reply::Integer(-1),
        },
    )
}

pub(crate) fn bitop(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let operation = args.word(0);
    let combine: fn(u8, u8) -> u8 = match &operation[..] {
        b"AND" => |one, other| one & other,
        b"OR" => |one, other| one | other,
        b"XOR" => |one, other| one ^ other,
        b"NOT" if args.len() == 3 => |one, _| one,
        b"NOT" => {
            return Err(refusal(
                "BITOP NOT must be called with a single source key.",
            ));
        }
        _ => return Err(syntax_error()),
    };
    let mut bytes = value(cx, args.at(2))?.unwrap_or_default().to_vec();
    for key in args.from(3) {
        let other = value(cx, key)?.unwrap_or_default();
        bytes.resize(bytes.len().max(other.len()), 0);
        cx.view.work(bytes.len())?;
        let padded = other.iter().copied().chain(std::iter::repeat(0));
        for (byte, other) in bytes.iter_mut().zip(padded) {
            *byte = combine(*byte, other);
        }
    }
    if operation == b"NOT" {
        for byte in &mut bytes {
            *byte = !*byte;
        }
    }
    let length = bytes.len();
    delete(cx.view, args.at(1))?;
    if length > 0 {
        put_string(cx.view, args.at(1), bytes.into(), Expiry::Bucket)?;
    }
    Ok(Reply::count(length))
}

/// The treatment of a number that does not fit into its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

/// One operation of `BITFIELD`.
struct Field {
    bits: Range<u64>,
    is_signed: bool,
    /// The number of `SET` or `INCRBY`.
    operand: Option<i64>,
    adds: bool,
    overflow: Overflow,
}

impl Field {
    /// Parses the arguments of `GET`, or the ones of `SET` and `INCRBY`.
    fn parse(args: Args<'_>, overflow: Overflow) -> Result<Self, Stop> {
        let (sign, width) = args.at(1).split_first().unwrap_or((&0, &[]));
        let (is_signed, width) = match (sign, number(width)) {
            (b'i', Some(width @ 1..=64)) => (true, width.unsigned_abs()),
            (b'u', Some(width @ 1..=63)) => (false, width.unsigned_abs()),
            _ => {
                return Err(refusal(
                    "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let start = match args.at(2).strip_prefix(b"#") {
            Some(count) => offset(count, width)?,
            None => offset(args.at(2), 1)?,
        };
        let operand = if args.word(0) == b"GET" {
            None
        } else {
            Some(args.integer(3)?)
        };
        Ok(Self {
            bits: start..start + width,
            is_signed,
            operand,
            adds: args.word(0) == b"INCRBY",
            overflow,
        })
    }

    /// The least number that fits, and how many do.
    fn limits(&self) -> (i128, i128) {
        let count = 1_i128 << (self.bits.end - self.bits.start);
        (if self.is_signed { -count / 2 } else { 0 }, count)
    }

    fn wrap(&self, number: i128) -> i128 {
        let (least, count) = self.limits();
        (number - least).rem_euclid(count) + least
    }

    fn read(&self, bytes: &[u8]) -> i128 {
        self.wrap(
            self.bits
                .clone()
                .fold(0, |number, at| number << 1 | i128::from(bit(bytes, at))),
        )
    }

    /// Applies the operation. Returns the number to reply, or `None` if it fails.
    fn apply(&self, bytes: &mut [u8]) -> Option<i128> {
        let old = self.read(bytes);
        let (least, count) = self.limits();
        let new = match self.operand {
            None => return Some(old),
            Some(operand) if self.adds => old + i128::from(operand),
            Some(operand) if self.is_signed => operand.into(),
            Some(operand) => operand.cast_unsigned().into(),
        };
        let new = match self.overflow {
            Overflow::Wrap => self.wrap(new),
            Overflow::Saturate => new.clamp(least, least + count - 1),
            Overflow::Fail if self.wrap(new) == new => new,
            Overflow::Fail => return None,
        };
        for (shift, at) in self.bits.clone().rev().enumerate() {
            set_bit(bytes, at, (new >> shift) & 1 == 1);
        }
        Some(if self.adds { new } else { old })
    }
}

/// `BITFIELD` and `BITFIELD_RO`.
pub(crate) fn bitfield(cx: &mut Context<'_>, args: Args<'_>) -> Done {
    let mut fields = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut rest = Args(args.from(1));
    while rest.len() > 0 {
        let length = match (&rest.word(0)[..], rest.len()) {
            (b"OVERFLOW", 2..) => 2,
            (b"GET", 3..) => 3,
            (b"SET" | b"INCRBY", 4..) => 4,
            _ => return Err(syntax_error()),
        };
        match (length, &rest.word(1)[..]) {
            (3.., _) => fields.push(Field::parse(rest, overflow)?),
            (_, b"WRAP") => overflow = Overflow::Wrap,
            (_, b"SAT") => overflow = Overflow::Saturate,
            (_, b"FAIL") => overflow = Overflow::Fail,
            _ => return Err(refusal("Invalid OVERFLOW type specified")),
        }
        rest = Args(rest.from(length));
    }
    let end = fields
        .iter()
        .filter(|field| field.operand.is_some())
        .map(|field| field.bits.end)
        .max();
    if end.is_some() && cx.name != "bitfield" {
        return Err(refusal("BITFIELD_RO only supports the GET subcommand"));
    }
    // Work is counted in bytes. Each field counts as 1 KiB.
    cx.view.work(fields.len() << 10)?;
    let before = get_string(cx.view, args.at(0))?;
    let Some(end) = end else {
        let bytes = before.map(|found| found.value).unwrap_or_default();
        return Ok(Reply::Array(
            fields
                .iter()
                .map(|field| Reply::count(field.read(&bytes)))
                .collect(),
        ));
    };
    let (mut bytes, expiry) = grown(cx, before.as_ref(), end)?;
    let replies = fields
        .iter()
        .map(|field| field.apply(&mut bytes).map_or(Reply::Null, Reply::count))
        .collect();
    put_string(cx.view, args.at(0), bytes.into(), expiry)?;
    Ok(Reply::Array(replies))
}
