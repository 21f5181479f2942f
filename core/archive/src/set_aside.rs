//! Writes that a former member has set aside. They are an archive of their own, with one point in time, below the
//! prefix of another. An object in an index says that it is complete.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::envelope::HEAD;
use crate::history::HISTORY;
use crate::segment::SEGMENTS;
use crate::{Archive, Condition, Object, Objects, Put};
use ringkeep_base::env::BoxFuture;
use ringkeep_base::error::{Error, Result};

const SET_ASIDE: &str = "set-aside";
const INDEX: &str = "set-aside-index";

/// The URL of the writes that a member has set aside beside the archive at `url`.
#[must_use]
pub fn set_aside_url(url: &str, member: &str) -> String {
    match url.split_once('?') {
        Some((place, options)) => format!("{}?{options}", set_aside_url(place, member)),
        None => format!("{}/{SET_ASIDE}/{member}", url.trim_end_matches('/')),
    }
}

impl Archive {
    /// The archive for the writes that a member sets aside. It has the same secret as this one.
    #[must_use]
    pub fn set_aside_by(&self, member: &str) -> Arc<Self> {
        self.with_objects(Arc::new(Prefixed {
            objects: Arc::clone(&self.requests.objects),
            prefix: format!("{SET_ASIDE}/{member}/"),
        }))
    }

    /// Records that a member has set all its writes aside.
    ///
    /// # Errors
    /// Those of `Objects`.
    pub fn finish_set_aside<'a>(&'a self, member: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let name = format!("{INDEX}/{member}");
            self.requests.put_new(&name, Bytes::from_static(b"1")).await
        })
    }

    /// The members that have set writes aside beside this archive, in order.
    ///
    /// # Errors
    /// Those of `Objects`.
    pub fn list_set_aside(&self) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(async move {
            let mut members = Vec::new();
            for name in self.requests.list(INDEX).await? {
                members.extend(name.rsplit('/').next().map(str::to_owned));
            }
            members.sort();
            Ok(members)
        })
    }

    /// Copies the writes that a member has set aside to another archive with the same secret, then deletes them here.
    ///
    /// # Errors
    /// Those of `Objects`. It can be repeated.
    pub fn move_set_aside<'a>(
        &'a self,
        member: &'a str,
        to: &'a Self,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let source = self.set_aside_by(member);
            let target = to.set_aside_by(member);
            let mut names = source.requests.list(SEGMENTS).await?;
            names.push(HEAD.to_owned());
            if !to.list_set_aside().await?.iter().any(|one| one == member) {
                // An interrupted upload may have left objects with another data key.
                target.requests.delete(HEAD).await?;
                for directory in [HISTORY, SEGMENTS] {
                    for name in target.requests.list(directory).await? {
                        target.requests.delete(&name).await?;
                    }
                }
                for name in &names {
                    let object = source.requests.get(name).await?;
                    let object =
                        object.ok_or_else(|| Error::corrupt(format!("{name} is missing")))?;
                    target.requests.put_new(name, object.bytes).await?;
                }
                to.finish_set_aside(member).await?;
            }
            names.extend(source.requests.list(HISTORY).await?);
            for name in &names {
                source.requests.delete(name).await?;
            }
            self.requests.delete(&format!("{INDEX}/{member}")).await
        })
    }
}

/// The objects below a further prefix.
#[derive(Debug)]
struct Prefixed {
    objects: Arc<dyn Objects>,
    prefix: String,
}

impl Prefixed {
    fn name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

impl Objects for Prefixed {
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Object>>> {
        Box::pin(async move { self.objects.get(&self.name(name)).await })
    }

    fn get_range<'a>(
        &'a self,
        name: &'a str,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(async move { self.objects.get_range(&self.name(name), range).await })
    }

    fn put<'a>(
        &'a self,
        name: &'a str,
        bytes: Bytes,
        condition: Condition,
    ) -> BoxFuture<'a, Result<Put>> {
        Box::pin(async move { self.objects.put(&self.name(name), bytes, condition).await })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let names = self.objects.list(&self.name(directory)).await?;
            let inner = names
                .iter()
                .filter_map(|name| name.strip_prefix(&self.prefix));
            Ok(inner.map(str::to_owned).collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.objects.delete(&self.name(name)).await })
    }
}
