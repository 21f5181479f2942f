//! Keeps using the last token while its server fails. `object_store` drops one five minutes before it expires, and a
//! machine that shuts down may stop that server before the last upload.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::CredentialProvider;

use ringkeep_base::sync::Mutex;

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

struct Lasting<T> {
    provider: Provider<T>,
    last: Mutex<Option<Arc<T>>>,
}

pub(super) fn lasting<T: Send + Sync + 'static>(provider: &Provider<T>) -> Provider<T> {
    Arc::new(Lasting {
        provider: Arc::clone(provider),
        last: Mutex::new(None),
    })
}

impl<T> fmt::Debug for Lasting<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Lasting")
    }
}

#[async_trait]
impl<T: Send + Sync> CredentialProvider for Lasting<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let fetched = self.provider.get_credential().await;
        let mut last = self.last.lock();
        match fetched {
            Ok(credential) => Ok(Arc::clone(last.insert(credential))),
            Err(error) => last.clone().ok_or(error),
        }
    }
}
