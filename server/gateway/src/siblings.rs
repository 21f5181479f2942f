//! Commands for siblings, which Redis does not have: `RINGKEEP.READ` returns the concurrent values of a key,
//! `RINGKEEP.RESOLVE` merges them.

use bytes::Bytes;
use ringkeep::{Context, Result};
use ringkeep_base::quota::Expected;

use super::command::Running;
use super::command::argument;
use super::keyspace::Keyspace;
use super::reply::Reply;
use super::request::Request;

/// `RINGKEEP.READ key`: returns the context and all live values, oldest first. There are none if the key is
/// absent.
pub(super) fn read(bucket: &Keyspace, request: &Request) -> Running {
    let bucket = bucket.clone();
    let key = argument(request, 1);
    Running::work(async move {
        bucket
            .reply_in_room(Expected::Replies(1), |limited| async {
                let mut reply = siblings(limited, &key).await?;
                reply.detach();
                Ok(reply)
            })
            .await
    })
}

async fn siblings(bucket: Keyspace, key: &Bytes) -> Result<Reply> {
    let entry = bucket.read(key.clone()).await?;
    let values = entry
        .siblings()
        .iter()
        .map(|value| Reply::Bulk(value.bytes.clone()))
        .collect();
    Ok(Reply::Array(vec![
        Reply::Bulk(entry.context().to_bytes()),
        Reply::Array(values),
    ]))
}

/// `RINGKEEP.RESOLVE key context value`: replaces all siblings that the context covers by one value.
pub(super) fn resolve(bucket: &Keyspace, request: &Request) -> Running {
    let context = Context::from_bytes(argument(request, 2));
    let put = bucket
        .put(argument(request, 1), argument(request, 3))
        .context(&context);
    Running::work(async move { put.await.map(|_| Reply::Ok) })
}
