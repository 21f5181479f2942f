//! TLS 1.3 for connections. Certificates must come from the cluster's own authority, and their DNS names give
//! the access level. Host names are not checked, because members can move.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    self, AlertDescription, CertificateError, ClientConfig, RootCertStore, ServerConfig,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::grant::Grant;
use crate::grant::NODE_SUFFIX;
use crate::principal::principal_id;
use ringkeep_base::AccessLevel;
use ringkeep_base::error::{Error, ErrorKind, Result};
use ringkeep_base::reread::Reread;
use ringkeep_base::settings::{TlsSettings, pem_text};

/// Maximum size of a certificate or key file in bytes, about a hundred times the usual.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// How much of a refused peer's input is discarded. That is more than a hello.
const LINGER_BYTES_MAX: u64 = 64 << 10;

/// A time after the expiry of any certificate: a thousand years after 1970.
const FAR_FUTURE: Duration = Duration::from_secs(1_000 * 365 * 86_400);

/// A TLS connection over TCP.
pub type Secured = TlsStream<Quiet>;

/// The certificates of this side. The files are read again whenever they change.
pub(super) struct Tls {
    files: Files,
    configs: Reread<Configs>,
}

/// Shows no field, because the key may be given as text.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls")
    }
}

#[derive(Clone)]
struct Configs {
    /// `None` for a client without a certificate.
    accepting: Option<Arc<ServerConfig>>,
    dialing: Arc<ClientConfig>,
    /// When the first certificate of this side's chain expires, in milliseconds since 1970.
    expires_ms: Option<u64>,
}

/// Paths of files, or PEM text.
struct Files {
    ca: PathBuf,
    /// The certificate file and the key file.
    own: Option<(PathBuf, PathBuf)>,
    /// Whether clients may use a token instead of a certificate.
    tokens: bool,
}

impl Files {
    #[expect(
        deprecated,
        reason = "ring has no key exchange that outlives quantum computers; the other provider needs cmake"
    )]
    fn load(&self) -> Result<Configs> {
        let mut roots = RootCertStore::empty();
        for authority in certificates(&self.ca, "ca")? {
            roots
                .add(authority)
                .map_err(|error| fault("ca", &self.ca, &error))?;
        }
        let roots = Arc::new(roots);
        let provider = Arc::new(ring::default_provider());
        let unusable = |error: rustls::Error| fault("ca", &self.ca, &error);
        let dialing = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_root_certificates(Arc::clone(&roots));
        let Some((cert, key)) = &self.own else {
            let dialing = Arc::new(dialing.with_no_client_auth());
            return Ok(Configs {
                accepting: None,
                dialing,
                expires_ms: None,
            });
        };
        let unfit = |error: rustls::Error| fault("cert", cert, &error);
        let chain = certificates(cert, "cert")?;
        // The parser's errors quote lines of the file.
        let secret = PrivateKeyDer::from_pem_slice(&read(key, "key")?)
            .map_err(|_| fault("key", key, &"it contains no private key in PEM format"))?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider));
        let verifier = if self.tokens {
            verifier.allow_unauthenticated()
        } else {
            verifier
        };
        let verifier = verifier
            .build()
            .map_err(|error| fault("ca", &self.ca, &error))?;
        let accepting = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_single_cert(chain.clone(), secret.clone_key())
            .map_err(unfit)?;
        let (own, above) = chain
            .split_first()
            .ok_or_else(|| fault("cert", cert, &"it is empty"))?;
        // The verifier tells the expiry only in its error. So a check in the far future finds it out.
        let expiry = |at: UnixTime| expiry(verifier.verify_client_cert(own, above, at).err());
        if accepting
            .time_provider
            .current_time()
            .and_then(expiry)
            .is_some()
        {
            // Peers would refuse the connection with an alert that names no file.
            return Err(fault("cert", cert, &"it has expired"));
        }
        let expires_ms =
            expiry(UnixTime::since_unix_epoch(FAR_FUTURE)).map(|expires| expires.as_secs() * 1_000);
        let dialing = dialing
            .with_client_auth_cert(chain.clone(), secret)
            .map_err(unfit)?;
        Ok(Configs {
            accepting: Some(Arc::new(accepting)),
            dialing: Arc::new(dialing),
            expires_ms,
        })
    }
}

impl Tls {
    /// Reads the files in the settings. Returns `None` if TLS is not configured.
    ///
    /// # Errors
    /// `InvalidArgument` with the setting, the file and the fault.
    pub(super) fn open(settings: &TlsSettings) -> Result<Option<Self>> {
        let settings = settings.with_absolute_paths();
        let Some(ca) = settings.ca.clone() else {
            return Ok(None);
        };
        let own = settings.cert.clone().zip(settings.key.clone());
        let watched = own.iter().flat_map(|(cert, key)| [cert, key]).chain([&ca]);
        let watched = watched
            .filter(|value| pem_text(value).is_none())
            .cloned()
            .collect();
        let files = Files {
            ca,
            own,
            tokens: settings.tokens.is_some(),
        };
        let configs = Reread::new(watched, || files.load())?;
        Ok(Some(Self { files, configs }))
    }

    /// When this side's certificate expires, in milliseconds since 1970.
    pub(super) fn expires_ms(&self) -> Option<u64> {
        self.configs().expires_ms
    }

    fn configs(&self) -> Configs {
        self.configs.current("certificates", || self.files.load())
    }

    /// Performs the handshake of the dialing side. The peer must have a member's certificate.
    pub(super) async fn dial(&self, stream: TcpStream, remote: &str) -> Result<Secured> {
        let name =
            ServerName::try_from(AccessLevel::Member.name()).expect("the name is a DNS name");
        let connector = TlsConnector::from(self.configs().dialing);
        let secured = connector.connect(name, Quiet(stream)).await;
        secured
            .map(TlsStream::from)
            .map_err(|error| broken(format!("securing {remote}"), error))
    }

    /// Performs the handshake of the accepting side. The caller must set a deadline.
    pub(super) async fn accept(&self, stream: TcpStream, remote: &str) -> Result<Secured> {
        let config = self
            .configs()
            .accepting
            .ok_or_else(|| Error::invalid(TlsSettings::INCOMPLETE))?;
        let acceptor = TlsAcceptor::from(config);
        match acceptor.accept(Quiet(stream)).into_fallible().await {
            Ok(secured) => Ok(secured.into()),
            Err((error, Quiet(stream))) => {
                let _best_effort = linger(stream).await;
                Err(broken(format!("securing {remote}"), error))
            }
        }
    }
}

/// Closes a refused connection so that its peer can read the alert. A close with unread input would reset it.
async fn linger(mut stream: TcpStream) -> io::Result<u64> {
    stream.shutdown().await?;
    let mut unread = stream.take(LINGER_BYTES_MAX);
    tokio::io::copy(&mut unread, &mut tokio::io::sink()).await
}

/// Accepts TLS connections for other protocols, such as Redis, with the node's certificates.
#[derive(Clone, Debug)]
pub struct SecurePort(Arc<Tls>);

impl SecurePort {
    /// Reads the certificates in the settings.
    ///
    /// # Errors
    /// `InvalidArgument` if files are missing or cannot be used.
    pub fn open(settings: &TlsSettings) -> Result<Self> {
        settings.check()?;
        let tls = Tls::open(settings)?.ok_or_else(|| Error::invalid(TlsSettings::INCOMPLETE))?;
        Ok(Self(Arc::new(tls)))
    }

    /// Performs the handshake and returns the peer's rights. Their level is `Nobody` without a certificate,
    /// which is accepted only if tokens are configured. The caller must set a deadline.
    ///
    /// # Errors
    /// `Unauthorized` if the authority has not signed the certificate, `Io` or `Closed` on failure.
    pub async fn accept(&self, stream: TcpStream, remote: &str) -> Result<(Secured, Grant)> {
        let secured = self.0.accept(stream, remote).await?;
        let grant = grant(&secured);
        Ok((secured, grant))
    }
}

/// Reads the access rights from the peer's certificate.
pub(super) fn grant(stream: &Secured) -> Grant {
    let certificate = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first);
    let id = principal_id("certificate", certificate.map_or(&[][..], AsRef::as_ref));
    let certificate =
        certificate.and_then(|certificate| webpki::EndEntityCert::try_from(certificate).ok());
    let named = |level: &AccessLevel| {
        if let Some(certificate) = &certificate
            && let Ok(name) = ServerName::try_from(level.name())
        {
            certificate.verify_is_valid_for_subject_name(&name).is_ok()
        } else {
            false
        }
    };
    let level = AccessLevel::ALL
        .into_iter()
        .find(named)
        .unwrap_or(AccessLevel::Nobody);
    let mut names = certificate
        .iter()
        .flat_map(|certificate| certificate.valid_dns_names());
    let node = names
        .find_map(|name| name.strip_suffix(NODE_SUFFIX))
        .map(Arc::from);
    Grant {
        id,
        node,
        ..Grant::of(level)
    }
}

/// Converts a socket error. Certificate errors become `Unauthorized`.
pub(super) fn broken(context: String, error: io::Error) -> Error {
    if let Some(refusal) = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>())
    {
        let advice = match refusal {
            rustls::Error::InvalidCertificate(
                CertificateError::BadSignature | CertificateError::UnknownIssuer,
            )
            | rustls::Error::AlertReceived(
                AlertDescription::DecryptError | AlertDescription::UnknownCA,
            ) => ". Both sides need the same secret or certificate authority",
            _ => "",
        };
        return Error::new(
            ErrorKind::Unauthorized,
            format!("{context}: {error}{advice}"),
        );
    }
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return Error::new(
            ErrorKind::Closed,
            format!("{context}: the other side ended the connection"),
        );
    }
    Error::io(context, error)
}

fn read(path: &Path, setting: &str) -> Result<Vec<u8>> {
    if let Some(text) = pem_text(path) {
        // Many tools cannot put a line break into an environment variable.
        return Ok(text.trim().replace("\\n", "\n").into_bytes());
    }
    let length = fs::metadata(path)
        .map_err(|error| fault(setting, path, &error))?
        .len();
    if length > FILE_BYTES_MAX {
        return Err(fault(
            setting,
            path,
            &format!("a certificate cannot have {length} bytes"),
        ));
    }
    fs::read(path).map_err(|error| fault(setting, path, &error))
}

fn certificates(path: &Path, setting: &str) -> Result<Vec<CertificateDer<'static>>> {
    let text = read(path, setting)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    // The parser's errors quote lines of the file, which may also contain a key.
    let found = found.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| fault(setting, path, &"it contains no certificate in PEM format"))
}

/// Returns the expiry time from the error for an expired certificate.
fn expiry(error: Option<rustls::Error>) -> Option<UnixTime> {
    let Some(rustls::Error::InvalidCertificate(error)) = error else {
        return None;
    };
    match error {
        CertificateError::ExpiredContext { not_after, .. } => Some(not_after),
        // This error has no time. Treat the certificate as expired since 1970.
        CertificateError::Expired => Some(UnixTime::since_unix_epoch(Duration::ZERO)),
        _ => None,
    }
}

fn fault(setting: &str, path: &Path, reason: &dyn fmt::Display) -> Error {
    let shown = if pem_text(path).is_some() {
        Path::new("(PEM text)")
    } else {
        path
    };
    Error::invalid(format!("tls.{setting} {}: {reason}", shown.display()))
}

/// A TCP stream that never raises SIGPIPE. It has no vectored writes, which cannot suppress the signal.
#[derive(Debug)]
pub struct Quiet(TcpStream);

impl AsRef<TcpStream> for Quiet {
    fn as_ref(&self) -> &TcpStream {
        &self.0
    }
}

impl AsyncRead for Quiet {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl AsyncWrite for Quiet {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
