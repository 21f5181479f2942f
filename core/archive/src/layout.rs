//! The fields of a head as bytes (docs/internals/FORMATS.md). Decoding checks all that later code relies on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use crate::codec::{Decoder, Encode};
use crate::ledger::{Ledger, Moment};
use crate::seal::DataKey;
use crate::segment::{Segment, SegmentId};
use crate::{Head, Mark, Restore, Run, Writer};
use ringkeep_base::error::{Error, Result};
use ringkeep_base::ids::{BucketId, ClusterId, Epoch, NodeNumber, PartitionId, Time};
use ringkeep_life::{Claim, Loader, Member, Reach, Roster, Verdict};
use ringkeep_ring::BucketSettings;
use ringkeep_ring::shard::{Position, Term};

pub(crate) fn encode(head: &Head) -> Vec<u8> {
    let mut out = Vec::new();
    put_roster(&mut out, &head.roster);
    out.bytes(&head.origin.0);
    out.number(head.name.is_some());
    if let Some(name) = &head.name {
        out.bytes(name.as_bytes());
    }
    out.number(head.generation);
    put_option(&mut out, head.restore.as_ref(), put_restore);
    out.number(head.created_ms);
    out.number(head.counter);
    out.number(head.written_ms);

    out.bytes(head.writer.id.as_bytes());
    out.number(head.writer.start);
    out.number(head.writer.nonce);
    out.number(head.time.0);
    out.number(head.partitions);
    put_list(&mut out, &head.buckets, put_bucket);
    out.number(head.next_bucket);
    out.number(head.uses_redis);
    out.number(head.is_suspect);
    out.number(head.is_partial);
    out.count(head.unfinished_restores.len());
    for backup in &head.unfinished_restores {
        out.number(*backup);
    }
    out.count(head.lost.len());
    for partition in &head.lost {
        out.number(partition.0);
    }
    out.bytes(&head.topology);
    out.optional(head.strong_ms);
    out.optional(head.eventual_ms);
    out.count(head.marks.len());
    for (shard, mark) in &head.marks {
        out.shard(*shard);
        put_mark(&mut out, mark);
    }
    put_list(&mut out, &head.runs, put_run);
    put_ledger(&mut out, &head.ledger);
    out
}

pub(crate) fn decode(plain: Bytes, key: &DataKey, version: u8) -> Result<Head> {
    let input = &mut Decoder(plain);
    let head = Head {
        version,
        roster: roster(input)?,
        origin: ClusterId(input.array()?),
        name: input.flag()?.then(|| input.text()).transpose()?,
        generation: input.number()?,
        restore: input.flag()?.then(|| restore(input)).transpose()?,
        created_ms: input.number()?,
        counter: input.number()?,
        written_ms: input.number()?,

        writer: Writer {
            id: input.text()?,
            start: input.number()?,
            nonce: input.number()?,
        },
        time: time(input)?,
        partitions: input.number()?,
        buckets: input.list(bucket)?,
        next_bucket: input.number()?,
        uses_redis: input.flag()?,
        is_suspect: input.flag()?,
        is_partial: input.flag()?,
        unfinished_restores: BTreeSet::from_iter(input.list(Decoder::number)?),
        lost: BTreeSet::from_iter(input.list(|input| input.number().map(PartitionId))?),
        topology: input.bytes()?,
        strong_ms: input.optional()?,
        eventual_ms: input.optional()?,
        marks: BTreeMap::from_iter(input.list(|input| Ok((input.shard()?, mark(input)?)))?),
        runs: input.list(|input| run(input, key))?,
        ledger: ledger(input, key)?,
    };
    if !input.is_empty() {
        return Err(Error::corrupt("bytes follow its last field"));
    }
    if !head.buckets.is_sorted_by(|a, b| a.id < b.id) {
        return Err(Error::corrupt("its buckets are out of order"));
    }
    Ok(head)
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    out.count(items.len());
    for item in items {
        put(out, item);
    }
}

fn time(input: &mut Decoder) -> Result<Time> {
    let time = Time(input.number()?);
    if time >= Time::LIMIT {
        return Err(Error::corrupt(format!("the time {time} is too large")));
    }
    Ok(time)
}

fn put_option<T>(out: &mut Vec<u8>, item: Option<&T>, put: impl Fn(&mut Vec<u8>, &T)) {
    out.number(item.is_some());
    if let Some(item) = item {
        put(out, item);
    }
}

fn put_texts(out: &mut Vec<u8>, texts: &BTreeSet<String>) {
    out.count(texts.len());
    for text in texts {
        out.bytes(text.as_bytes());
    }
}

fn put_roster(out: &mut Vec<u8>, roster: &Roster) {
    out.bytes(&roster.cluster.0);
    put_list(out, &roster.predecessors, |out, id| out.bytes(&id.0));
    put_texts(out, &roster.seeds);
    put_epoch(out, roster.epoch);
    put_epoch(out, roster.forced);
    put_list(out, &roster.members, |out, member| {
        out.bytes(member.id.as_bytes());
        out.bytes(member.address.as_bytes());
        out.number(member.is_ephemeral);
        out.optional(member.closed_start);
        out.number(member.watermark_ms);
    });
    out.number(roster.is_released);
    out.number(roster.worked_ms);
    put_option(out, roster.claim.as_ref(), |out, claim| {
        out.count(claim.waited.len());
        for (id, waited) in &claim.waited {
            out.bytes(id.as_bytes());
            out.number(u64::try_from(waited.as_millis()).unwrap_or(u64::MAX));
        }
        out.number(claim.by_new_node);
        out.number(claim.renewal);
    });
    put_option(out, roster.verdict.as_ref(), |out, verdict| {
        put_texts(out, &verdict.dead);
        out.number(verdict.reach.strong_ms);
        out.number(verdict.reach.eventual_ms);
        out.bytes(&verdict.cluster.0);
        put_epoch(out, *verdict.epochs.start());
        put_epoch(out, *verdict.epochs.end());
    });
}

fn roster(input: &mut Decoder) -> Result<Roster> {
    Ok(Roster {
        cluster: ClusterId(input.array()?),
        predecessors: input.list(|input| input.array().map(ClusterId))?,
        seeds: BTreeSet::from_iter(input.list(Decoder::text)?),
        epoch: epoch(input)?,
        forced: epoch(input)?,
        members: input.list(|input| {
            Ok(Member {
                id: input.text()?,
                address: input.text()?,
                is_ephemeral: input.flag()?,
                closed_start: input.optional()?,
                watermark_ms: input.number()?,
            })
        })?,
        is_released: input.flag()?,
        worked_ms: input.number()?,
        claim: input.flag()?.then(|| claim(input)).transpose()?,
        verdict: input.flag()?.then(|| verdict(input)).transpose()?,
    })
}

fn claim(input: &mut Decoder) -> Result<Claim> {
    let waited = input.list(|input| Ok((input.text()?, Duration::from_millis(input.number()?))))?;
    Ok(Claim {
        waited: BTreeMap::from_iter(waited),
        by_new_node: input.flag()?,
        renewal: input.number()?,
    })
}

fn verdict(input: &mut Decoder) -> Result<Verdict> {
    Ok(Verdict {
        dead: BTreeSet::from_iter(input.list(Decoder::text)?),
        reach: Reach {
            strong_ms: input.number()?,
            eventual_ms: input.number()?,
        },
        cluster: ClusterId(input.array()?),
        epochs: epoch(input)?..=epoch(input)?,
    })
}

fn put_restore(out: &mut Vec<u8>, restore: &Restore) {
    out.number(restore.floor.0);
    out.count(restore.shards.len());
    for shard in &restore.shards {
        out.shard(*shard);
    }
    put_option(out, restore.after.as_ref(), |out, (shard, key)| {
        out.shard(*shard);
        out.bytes(key);
    });
    out.bytes(restore.loader.id.as_bytes());
    out.number(restore.loader.renewals);
}

fn restore(input: &mut Decoder) -> Result<Restore> {
    let place = |input: &mut Decoder| Ok::<_, Error>((input.shard()?, input.bytes()?));
    Ok(Restore {
        floor: time(input)?,
        shards: BTreeSet::from_iter(input.list(Decoder::shard)?),
        after: input.flag()?.then(|| place(input)).transpose()?,
        loader: Loader {
            id: input.text()?,
            renewals: input.number()?,
        },
    })
}

fn put_epoch(out: &mut Vec<u8>, epoch: Epoch) {
    out.number(epoch.era);
    out.number(epoch.number);
}

fn epoch(input: &mut Decoder) -> Result<Epoch> {
    Ok(Epoch {
        era: input.number()?,
        number: input.number()?,
    })
}

/// The JSON of a bucket, and the fields that it omits or rounds.
fn put_bucket(out: &mut Vec<u8>, bucket: &BucketSettings) {
    let without_ttl = BucketSettings {
        ttl_ms: None,
        ..bucket.clone()
    };
    out.bytes(&serde_json::to_vec(&without_ttl).expect("settings are valid JSON"));
    out.number(bucket.id.0);
    out.optional(bucket.ttl_ms);
    out.number(bucket.has_had_local_reads);
    put_epoch(out, bucket.changed);
    out.count(bucket.earlier.len());
    for (replicas, partitions) in &bucket.earlier {
        out.bytes(&serde_json::to_vec(replicas).expect("settings are valid JSON"));
        out.count(partitions.len());
        for partition in partitions {
            out.number(partition.0);
        }
    }
}

fn bucket(input: &mut Decoder) -> Result<BucketSettings> {
    let mut bucket: BucketSettings = json(input)?;
    bucket.id = BucketId(input.number()?);
    bucket.ttl_ms = input.optional()?;
    bucket.has_had_local_reads = input.flag()?;
    bucket.changed = epoch(input)?;
    let earlier = input.list(|input| {
        let replicas = json(input)?;
        let partitions = input.list(|input| input.number().map(PartitionId))?;
        Ok((replicas, partitions.into_iter().collect()))
    })?;
    bucket.earlier = earlier.into_iter().collect();
    let invalid = |error: Error| Error::corrupt(error.message());
    bucket.validate().map_err(invalid)?;
    for replicas in bucket.earlier.keys() {
        replicas.validate().map_err(invalid)?;
    }
    Ok(bucket)
}

fn json<T: serde::de::DeserializeOwned>(input: &mut Decoder) -> Result<T> {
    serde_json::from_slice(&input.bytes()?)
        .map_err(|error| Error::corrupt(format!("a bucket is invalid: {error}")))
}

fn put_mark(out: &mut Vec<u8>, mark: &Mark) {
    match mark {
        Mark::Position(position) => {
            out.push(0);
            put_epoch(out, position.term.epoch);
            out.number(position.term.round);
            out.number(position.term.leader.0);
            out.number(position.version.0);
        }
        Mark::Roots(roots) => {
            out.push(1);
            put_list(out, roots, |out, root| out.bytes(&root.to_le_bytes()));
        }
    }
}

fn mark(input: &mut Decoder) -> Result<Mark> {
    if input.flag()? {
        let roots = input.list(|input| input.array().map(u128::from_le_bytes))?;
        return Ok(Mark::Roots(roots));
    }
    Ok(Mark::Position(Position {
        term: Term {
            epoch: epoch(input)?,
            round: input.number()?,
            leader: NodeNumber(input.number()?),
        },
        version: time(input)?,
    }))
}

fn put_run(out: &mut Vec<u8>, run: &Run) {
    out.number(run.level);
    put_list(out, &run.segments, |out, segment| {
        out.number(segment.id.clock_ms);
        out.number(segment.id.random);
        out.number(segment.bytes);
        out.shard(segment.first);
    });
}

fn run(input: &mut Decoder, key: &DataKey) -> Result<Run> {
    let level = input.number()?;
    let segments = input.list(|input| {
        Ok(Segment {
            id: SegmentId {
                clock_ms: input.number()?,
                random: input.number()?,
            },
            bytes: input.number::<u32>()?.into(),
            first: input.shard()?,
        })
    })?;
    if segments.is_empty() || segments.iter().any(|segment| segment.bytes == 0) {
        return Err(Error::corrupt("a run or a segment is empty"));
    }
    if !segments.is_sorted_by_key(|segment| segment.first) {
        return Err(Error::corrupt("the segments of a run are out of order"));
    }
    Ok(Run {
        key: key.clone(),
        level,
        segments: segments.into(),
    })
}

fn put_ledger(out: &mut Vec<u8>, ledger: &Ledger) {
    out.number(ledger.clock_ms);
    out.number(ledger.scrubbed_ms);
    put_list(out, &ledger.tokens, |out, token| out.number(*token));
    out.number(ledger.span);
    put_list(out, &ledger.moments, |out, moment| {
        out.number(moment.time_ms);
        out.count(moment.runs);
        put_list(out, &moment.marked, |out, shard| out.shard(*shard));
        out.optional(moment.strong_ms);
        out.optional(moment.eventual_ms);
    });
}

fn ledger(input: &mut Decoder, key: &DataKey) -> Result<Ledger> {
    Ok(Ledger {
        key: Some(key.clone()),
        clock_ms: input.number()?,
        scrubbed_ms: input.number()?,
        tokens: input.list(Decoder::number)?,
        span: input.number()?,
        moments: input.list(|input| {
            Ok(Moment {
                time_ms: input.number()?,
                runs: input.number()?,
                marked: input.list(Decoder::shard)?,
                strong_ms: input.optional()?,
                eventual_ms: input.optional()?,
            })
        })?,
    })
}
