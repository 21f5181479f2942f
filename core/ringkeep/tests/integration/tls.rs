//! TLS for members and clients. A certificate of the cluster's authority allows what its names say. Peers
//! without a certificate, or with an expired or foreign one, are rejected with the reason.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::TIMEOUT;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use ringkeep::{Client, Env, ErrorKind, Node, Result, Settings};
use ringkeep_base::env::WallClock;
use ringkeep_base::settings::TlsSettings;
use ringkeep_ring::{BucketSettings, Replicas};
use ringkeep_store::remote::ConnectOptions;
use ringkeep_wire::Token;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) const MEMBER: &str = "member.ringkeep";

/// A certificate authority, and the directory for its files.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub(crate) directory: tempfile::TempDir,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        fs::write(
            directory.path().join("ca.pem"),
            params.self_signed(&key).unwrap().pem(),
        )
        .unwrap();
        Self {
            issuer: Issuer::new(params, key),
            directory,
        }
    }

    /// Signs a certificate with one name, and returns its files.
    pub(crate) fn sign(&self, file: &str, name: &str, last_year: i32) -> TlsSettings {
        self.sign_for(file, &[name], last_year)
    }

    fn sign_for(&self, file: &str, names: &[&str], last_year: i32) -> TlsSettings {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.not_after = date_time_ymd(last_year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let path = |part: &str| self.directory.path().join(format!("{file}.{part}.pem"));
        fs::write(path("cert"), certificate.pem()).unwrap();
        fs::write(path("key"), key.serialize_pem()).unwrap();
        TlsSettings {
            cert: Some(path("cert")),
            key: Some(path("key")),
            ca: Some(self.ca()),
            tokens: None,
        }
    }

    pub(crate) fn ca(&self) -> PathBuf {
        self.directory.path().join("ca.pem")
    }
}

pub(crate) fn env() -> Env {
    Env::system(tokio::runtime::Handle::current()).unwrap()
}

pub(crate) fn settings(tls: &TlsSettings, seed: Option<&Node>) -> Settings {
    Settings {
        listen: Some("127.0.0.1:0".to_owned()),
        create: seed.is_none(),
        seeds: seed
            .and_then(Node::address)
            .map(str::to_owned)
            .into_iter()
            .collect(),
        tls: tls.clone(),
        ..crate::eventual()
    }
}

pub(crate) async fn member(tls: &TlsSettings, seed: Option<&Node>) -> Node {
    let node = Node::open(settings(tls, seed), env()).await.unwrap();
    node.ready(Some(TIMEOUT)).await.unwrap();
    node
}

/// Opens a node and waits until it reports this reason why the seed does not admit it.
async fn turned_away(tls: &TlsSettings, seed: &Node, reason: &str) {
    let node = Node::open(settings(tls, Some(seed)), env()).await.unwrap();
    let patience = env().deadline(TIMEOUT);
    loop {
        let error = node.ready(Some(Duration::from_secs(1))).await.unwrap_err();
        if error.message().contains(reason) {
            return;
        }
        assert!(!patience.passed(), "{error}");
    }
}

async fn client(node: &Node, tls: TlsSettings) -> Result<Client> {
    connect(node, tls, None).await
}

pub(crate) async fn connect(node: &Node, tls: TlsSettings, token: Option<&str>) -> Result<Client> {
    connect_within("60s", node, tls, token).await
}

async fn connect_within(
    timeout: &str,
    node: &Node,
    tls: TlsSettings,
    token: Option<&str>,
) -> Result<Client> {
    let uri = format!("ringkeep://{}?timeout={timeout}", node.address().unwrap());
    let mut options = ConnectOptions::parse(&uri)?;
    options.tls = tls;
    options.token = token.map(Token::new).transpose()?;
    Client::connect_by(options, env()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn members_and_clients_with_certificates_form_a_ring() {
    let authority = Authority::new();
    let first = member(&authority.sign("first", MEMBER, 2200), None).await;
    let second = member(&authority.sign("second", MEMBER, 2200), Some(&first)).await;
    let writer = client(&first, authority.sign("writer", "writer.ringkeep", 2200))
        .await
        .unwrap();
    let large = vec![7; 3 << 20];
    assert_eq!(
        writer
            .default_bucket()
            .put("k", large.clone())
            .w(2)
            .await
            .unwrap()
            .owners(),
        2
    );
    assert_eq!(
        second.default_bucket().get("k").await.unwrap().unwrap(),
        large
    );
    for store in [first.store(), second.store(), writer.store()] {
        store.close(None).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_allows_what_its_names_say() {
    let authority = Authority::new();
    let node = member(&authority.sign("node", MEMBER, 2200), None).await;
    node.default_bucket().put("k", "v").await.unwrap();
    let reader = client(&node, authority.sign("reader", "reader.ringkeep", 2200))
        .await
        .unwrap();
    assert!(reader.default_bucket().get("k").await.unwrap().is_some());
    assert_eq!(reader.status().await.unwrap().members.len(), 1);
    let refused = reader.default_bucket().put("k", "w").await.unwrap_err();
    assert_eq!(
        (refused.kind(), refused.maybe_applied()),
        (ErrorKind::Unauthorized, false),
        "{refused}"
    );
    assert!(refused.message().contains("writer.ringkeep"), "{refused}");
    let writer = client(&node, authority.sign("writer", "writer.ringkeep", 2200))
        .await
        .unwrap();
    writer.default_bucket().put("k", "w").await.unwrap();
    let bucket_settings = BucketSettings::eventual("b", Replicas::Count(1));
    let refused = writer
        .create_bucket(bucket_settings.clone())
        .await
        .unwrap_err();
    assert!(refused.message().contains("admin.ringkeep"), "{refused}");
    let refused = writer.recover().await.unwrap_err();
    assert_eq!(
        (refused.kind(), refused.maybe_applied()),
        (ErrorKind::Unauthorized, false),
        "{refused}"
    );
    assert!(
        node.metrics()
            .get("refused_unauthorized")
            .is_some_and(|count| *count >= 2.0)
    );
    let admin = client(&node, authority.sign("admin", "admin.ringkeep", 2200))
        .await
        .unwrap();
    admin.create_bucket(bucket_settings).await.unwrap();
    let needless = admin.recover().await.unwrap_err();
    assert!(needless.message().contains("1 of 1 voters"), "{needless}");
    // An administrator's certificate does not allow a node to join.
    turned_away(
        &authority.sign("admin", "admin.ringkeep", 2200),
        &node,
        MEMBER,
    )
    .await;
    node.close(None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_names_a_member_is_good_for_no_other() {
    let authority = Authority::new();
    let shared = authority.sign("first", MEMBER, 2200);
    let first = member(&shared, None).await;
    // This certificate needs the node's id, so it is made now. The node loads it without a restart.
    let own = format!("{}.node.ringkeep", first.id());
    let bound = authority.sign_for("first", &[MEMBER, &own], 2200);
    let second = member(&authority.sign("second", MEMBER, 2200), Some(&first)).await;
    second.default_bucket().put("k", "v").w(2).await.unwrap();
    // A stolen certificate is useless under another id, whether its holder connects or is connected to.
    turned_away(&bound, &first, &first.id()).await;
    let alone = member(&bound, None).await;
    let reader = authority.sign("reader", "reader.ringkeep", 2200);
    let fooled = client(&alone, reader.clone()).await.unwrap_err();
    assert!(
        fooled.message().contains("certificate belongs to member"),
        "{fooled}"
    );
    client(&first, reader).await.unwrap();
    for node in [alone, second, first] {
        node.close(None).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_certificate_of_a_removed_member_lets_no_client_in() {
    let authority = Authority::new();
    let shared = authority.sign("shared", MEMBER, 2200);
    let first = member(&shared, None).await;
    let second = member(&shared, Some(&first)).await;
    let bound = authority.sign_for(
        "second",
        &[MEMBER, &format!("{}.node.ringkeep", second.id())],
        2200,
    );
    client(&first, bound.clone()).await.unwrap();
    let leaving = second
        .start_task(ringkeep::AdminOperation::Leave { node_id: None })
        .await
        .unwrap();
    leaving.wait(Some(crate::TIMEOUT)).await.unwrap();
    let refused = client(&first, bound).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unauthorized, "{refused}");
    first.close(None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_without_a_valid_certificate_gets_the_reason() {
    let (authority, other) = (Authority::new(), Authority::new());
    let node = member(&authority.sign("node", MEMBER, 2200), None).await;
    let expired = authority.sign("expired", "reader.ringkeep", 2001);
    let foreign = TlsSettings {
        ca: Some(authority.ca()),
        ..other.sign("foreign", "reader.ringkeep", 2200)
    };
    let nameless = authority.sign("nameless", "example.org", 2200);
    let suspicious = other.sign("suspicious", "reader.ringkeep", 2200);
    let refused = client(&node, expired).await.unwrap_err();
    assert!(
        refused.message().contains("tls.cert") && refused.message().contains("expired"),
        "{refused}"
    );
    for (tls, reason) in [
        (foreign, "alert"),
        (nameless, "reader.ringkeep"),
        (suspicious, "invalid peer certificate"),
        (TlsSettings::default(), "it requires TLS"),
    ] {
        // On a busy machine, the handshake may exceed this timeout. Without certificates, the attempt lasts
        // as long.
        let attempt = async || {
            connect_within("2s", &node, tls.clone(), None)
                .await
                .unwrap_err()
        };
        let mut refused = attempt().await;
        for _ in 0..60 {
            if refused.message().contains(reason) {
                break;
            }
            refused = attempt().await;
        }
        assert!(refused.message().contains(reason), "{refused}");
        assert_eq!(
            refused.kind() == ErrorKind::Unauthorized,
            tls.is_set(),
            "{refused}"
        );
    }
    // The node continues to serve others.
    let reader = client(&node, authority.sign("reader", "reader.ringkeep", 2200))
        .await
        .unwrap();
    assert_eq!(reader.default_bucket().get("k").await.unwrap(), None);
    node.close(None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_certificates_are_taken_up_and_broken_ones_are_not() {
    let authority = Authority::new();
    let tls = authority.sign("node", MEMBER, 2200);
    let node = member(&tls, None).await;
    let read = |path: &Option<PathBuf>| fs::read(path.as_deref().unwrap()).unwrap();
    fs::write(tls.cert.as_deref().unwrap(), "no certificate").unwrap();
    let reader = authority.sign("reader", "reader.ringkeep", 2200);
    client(&node, reader.clone()).await.unwrap();
    // The node now has a client's certificate, so clients reject it as a member.
    let stolen = authority.sign("stolen", "reader.ringkeep", 2200);
    fs::write(tls.cert.as_deref().unwrap(), read(&stolen.cert)).unwrap();
    fs::write(tls.key.as_deref().unwrap(), read(&stolen.key)).unwrap();
    assert!(client(&node, reader.clone()).await.is_err());
    authority.sign("node", MEMBER, 2200);
    client(&node, reader).await.unwrap();
    node.close(None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_keys_may_be_pem_text() {
    let authority = Authority::new();
    let texts = |tls: TlsSettings, line_break: &str| {
        let text = |path: PathBuf| {
            fs::read_to_string(path)
                .unwrap()
                .replace('\n', line_break)
                .into()
        };
        TlsSettings {
            cert: tls.cert.map(text),
            key: tls.key.map(text),
            ca: tls.ca.map(text),
            tokens: None,
        }
    };
    let node = member(&texts(authority.sign("node", MEMBER, 2200), "\n"), None).await;
    let reader = authority.sign("reader", "reader.ringkeep", 2200);
    client(&node, texts(reader.clone(), "\\n")).await.unwrap();
    let refused = client(&node, texts(reader, " ")).await.unwrap_err();
    assert_eq!(
        refused.message(),
        "tls.ca (PEM text): it contains no certificate in PEM format"
    );
    node.close(None).await.unwrap();
}

#[tokio::test]
async fn files_that_cannot_be_used_are_named() {
    let authority = Authority::new();
    let good = authority.sign("node", MEMBER, 2200);
    let missing = |path: &Path| Some(path.with_file_name("missing.pem"));
    let cert = good.cert.clone().unwrap();
    for (tls, named) in [
        (
            TlsSettings {
                key: missing(&cert),
                ..good.clone()
            },
            "tls.key",
        ),
        (
            TlsSettings {
                cert: good.key.clone(),
                ..good.clone()
            },
            "tls.cert",
        ),
        (
            TlsSettings {
                ca: good.key.clone(),
                ..good.clone()
            },
            "tls.ca",
        ),
        (
            TlsSettings {
                key: authority.sign("else", MEMBER, 2200).key,
                ..good.clone()
            },
            "tls.cert",
        ),
        (authority.sign("old", MEMBER, 2001), "has expired"),
        (
            TlsSettings {
                key: None,
                ..good.clone()
            },
            "cert, key and ca",
        ),
    ] {
        let error = Node::open(settings(&tls, None), env()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument);
        assert!(error.message().contains(named), "{error}");
    }
}

/// A clock that shows January 1, 2050.
#[derive(Debug)]
struct In2050;

impl WallClock for In2050 {
    fn unix_ms(&self) -> u64 {
        2_524_608_000_000
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_expires_soon_is_a_problem() {
    let authority = Authority::new();
    for (last_year, problem) in [(2050, 1.0), (2051, 0.0)] {
        let tls = authority.sign("node", MEMBER, last_year);
        let settings = Settings {
            listen: Some("127.0.0.1:0".to_owned()),
            create: true,
            tls,
            ..crate::eventual()
        };
        let node = Node::open(settings, env().with_wall(Arc::new(In2050)))
            .await
            .unwrap();
        assert_eq!(
            node.metrics().get("problem_certificate_expires"),
            Some(&problem)
        );
        let notes = node.status().await.unwrap().notes;
        assert_eq!(
            notes
                .iter()
                .any(|note| note.contains("the certificate expires")),
            problem > 0.0,
            "{notes:?}"
        );
        node.close(None).await.unwrap();
    }
}

/// The first message of a TLS 1.2 client, which offers no newer version.
fn hello_of_tls_1_2() -> Vec<u8> {
    let with_length = |bytes: &[u8]| {
        [
            &u16::try_from(bytes.len()).unwrap().to_be_bytes()[..],
            bytes,
        ]
        .concat()
    };
    let extension =
        |kind: u8, list: &[u8]| [&[0, kind][..], &with_length(&with_length(list))].concat();
    // Groups x25519 and P-256; ECDSA and RSA signatures.
    let extensions = [extension(10, &[0, 29, 0, 23]), extension(13, &[4, 3, 4, 1])].concat();
    let suites = with_length(&[0xc0, 0x2b, 0xc0, 0x2f]);
    let body = [
        &[3, 3][..],
        &[7; 32],
        &[0],
        &suites,
        &[1, 0],
        &with_length(&extensions),
    ]
    .concat();
    let message = [&[1, 0][..], &with_length(&body)].concat();
    [&[22, 3, 1][..], &with_length(&message)].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_tls_and_a_handshake_that_stalls_are_let_go() {
    let authority = Authority::new();
    let mut settings = settings(&authority.sign("node", MEMBER, 2200), None);
    settings.tuning.connect_ms = Some(1_000);
    let node = Node::open(settings, env()).await.unwrap();
    let hello = hello_of_tls_1_2();
    let greeted = async |bytes: &[u8]| {
        let mut stream = TcpStream::connect(node.address().unwrap()).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        let mut answer = Vec::new();
        // The connection may end in any way.
        let read = env()
            .deadline(TIMEOUT)
            .limit(stream.read_to_end(&mut answer))
            .await;
        assert!(read.is_ok(), "the connection is still open");
        answer
    };
    // On a busy machine, the time for the handshake may be over before the answer.
    let mut answer = greeted(&hello).await;
    let patience = env().deadline(TIMEOUT);
    while answer.is_empty() && !patience.passed() {
        answer = greeted(&hello).await;
    }
    // A fatal alert: protocol version.
    assert_eq!(answer, [21, 3, 3, 0, 2, 2, 70]);
    assert_eq!(greeted(hello.get(..20).unwrap()).await, [0; 0]);
    client(&node, authority.sign("reader", "reader.ringkeep", 2200))
        .await
        .unwrap();
    node.close(None).await.unwrap();
}
