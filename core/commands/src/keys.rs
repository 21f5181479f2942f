//! The commands on keys of any type, and those that only Ringkeep itself sends.

use super::call::{Call, number};
use super::collections::{release_pages, type_name};
use super::packed::unpack;
use super::reply::{Done, Reply, Stop};
use super::view::View;
use ringkeep_base::error::Error;

pub(crate) fn del(view: &mut dyn View, call: &Call) -> Done {
    let mut deleted = 0;
    for key in call.keys() {
        if let Some(found) = view.get(key)? {
            release_pages(view, &found.value)?;
            view.delete(key)?;
            deleted += 1;
        } else {
            view.invalidate(key)?;
        }
    }
    Ok(Reply::Integer(deleted))
}

/// The second argument has a version. The reply is 1 if the key still had it, and was deleted.
pub(crate) fn evict(view: &mut dyn View, call: &Call) -> Done {
    let [version] = unpack(call.argument(1))?;
    let Some(found) = view
        .get(call.key())?
        .filter(|found| found.version.0 == version)
    else {
        return Ok(Reply::Integer(0));
    };
    release_pages(view, &found.value)?;
    view.delete(call.key())?;
    Ok(Reply::Integer(1))
}

pub(crate) fn exists(view: &mut dyn View, call: &Call) -> Done {
    let mut found = 0;
    for key in call.keys() {
        if view.get(key)?.is_some() {
            found += 1;
        }
    }
    Ok(Reply::Integer(found))
}

pub(crate) fn type_of(view: &mut dyn View, call: &Call) -> Done {
    Ok(Reply::simple(
        view.get(call.key())?
            .map_or("none", |found| type_name(&found.value)),
    ))
}

pub(crate) fn get_any(view: &mut dyn View, call: &Call) -> Done {
    Ok(Reply::found(view.get(call.key())?))
}

pub(crate) fn extension(view: &mut dyn View, call: &Call) -> Done {
    view.run_extension(call)
}

pub(crate) fn check(view: &mut dyn View, call: &Call) -> Done {
    let found = view.get(call.key())?;
    let holds = match (&found, &call.argument(1)[..]) {
        (None, state) => state.is_empty(),
        (Some(_), b"*") => true,
        (Some(found), version) => {
            number(version).and_then(|version| u64::try_from(version).ok()) == Some(found.version.0)
        }
    };
    if holds {
        Ok(Reply::Ok)
    } else {
        Err(Stop::Refused(found))
    }
}

pub(crate) fn checkpoint(view: &mut dyn View, call: &Call) -> Done {
    view.checkpoint(call.key())?;
    Ok(Reply::Ok)
}

pub(crate) fn restore(view: &mut dyn View, call: &Call) -> Done {
    view.put(call.key(), call.argument(1).clone(), call.expiry)?;
    Ok(Reply::Ok)
}

/// Looks at some records from a key on, and deletes those up to a version. The second argument packs that version and
/// the number of records. The reply is the key at which to go on, or nil at the end.
pub(crate) fn discard(view: &mut dyn View, call: &Call) -> Done {
    let [version, records_max] = unpack(call.argument(1))?;
    let limit = usize::try_from(records_max).unwrap_or(usize::MAX);
    // It is longer than any key.
    let end = bytes::Bytes::from_static(&[u8::MAX; 8_192]);
    let records = view.range(call.argument(0), &end, limit, 0)?;
    for (key, _) in records
        .iter()
        .filter(|(_, found)| found.version.0 <= version)
    {
        view.delete(key)?;
    }
    Ok(match records.last() {
        Some((last, _)) if records.len() == limit => Reply::Bulk([last, &[0][..]].concat().into()),
        _ => Reply::Null,
    })
}

/// The leader does the work of `Cancel` and `Measure` after the commands of their transaction.
pub(crate) fn left_to_leader(_: &mut dyn View, _: &Call) -> Done {
    Ok(Reply::Ok)
}

/// The leader takes a snapshot itself if that is the only command.
pub(crate) fn snapshot(_: &mut dyn View, _: &Call) -> Done {
    Err(Error::invalid("a snapshot must be the only command of its transaction").into())
}
