//! Tests URLs, variables, and answers that the real servers of `server_tests` never give.

use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::*;
use ringkeep_base::error::ErrorKind;

const SECRET: &str = "c2VjcmV0c2VjcmV0";
/// It needs no token, so the client asks no other server.
const GOOGLE_ACCOUNT: &str =
    r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
const KEYS: [(&str, &str); 5] = [
    ("AWS_ACCESS_KEY_ID", "name"),
    ("AWS_SECRET_ACCESS_KEY", SECRET),
    ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
    ("AZURE_STORAGE_SAS_TOKEN", "sv=1&sig=c2VjcmV0c2VjcmV0"),
    ("GOOGLE_SERVICE_ACCOUNT_KEY", GOOGLE_ACCOUNT),
];

pub(super) fn env() -> Env {
    Env::system(tokio::runtime::Handle::current()).unwrap()
}

fn open_with(url: &str, variables: &[(&str, &str)]) -> Result<Cloud> {
    let variables = variables
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Cloud::open(url, &Variables(variables.collect()), &env())
}

/// A server that gives the same answer to all requests.
struct Server {
    address: SocketAddr,
    /// The first line and the headers of each request.
    requests: UnboundedReceiver<String>,
}

impl Server {
    async fn answering(status: u16, headers: &str, body: &str) -> Self {
        let length = body.len();
        Self::sending(format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}")).await
    }

    async fn failing(status: u16, code: &str) -> Self {
        let body = format!(
            "<Error><Code>{code}</Code><Message>No.</Message><Token>{SECRET}</Token></Error>"
        );
        Self::answering(status, "", &body).await
    }

    async fn sending(answer: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, requests) = unbounded_channel();
        env().spawn(async move {
            loop {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut request = String::new();
                while !request.ends_with("\r\n\r\n")
                    && stream.read_line(&mut request).await.unwrap() > 0
                {}
                let _test_has_ended = sender.send(request);
                let _client_has_gone = stream.write_all(answer.as_bytes()).await;
                let _client_has_gone = stream.shutdown().await;
                let _client_has_gone = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
            }
        });
        Self { address, requests }
    }

    fn open(&self, scheme: &str) -> Cloud {
        open_with(
            &format!("{scheme}://bucket/app?endpoint=http://{}", self.address),
            &KEYS,
        )
        .unwrap()
    }
}

fn any_version() -> Condition {
    Condition::Version(ObjectVersion {
        e_tag: Some("\"1\"".to_owned()),
        version: Some("1".to_owned()),
    })
}

#[tokio::test]
async fn invalid_urls_are_refused_without_repeating_their_secrets() {
    for url in [
        "s3://",
        "s3:bucket",
        "s3:///app",
        "s3://bucket//app//x",
        "s3://bucket:9000/app",
        "s3://bucket/app#x",
        "s3://name:SECRET@bucket/app",
        "s3://name:SECRET/x@bucket/app",
        "s3://bucket/app?secret_access_key=SECRET",
        "s3://bucket/app?regoin=x",
        "s3://bucket/app?region=a%20b",
        "s3://bucket/app?endpoint=host:9000",
        "s3://bucket/app?endpoint=http://name:SECRET@host",
        "gs://bucket/app?region=x",
        "az://container/app?account=a/b",
        "ftp://bucket/app",
    ] {
        let error = open_with(&url.replace("SECRET", SECRET), &KEYS).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{url}");
        assert!(!format!("{error:?}").contains(SECRET), "{error}");
    }
}

#[tokio::test]
async fn invalid_variables_are_refused_without_repeating_their_secrets() {
    let file = format!("{{\"private_key\": \"{SECRET}\"}}");
    let quoted = serde_json::to_string(&file).unwrap();
    let lines = format!("{SECRET}\n{SECRET}");
    for (url, name, value) in [
        ("s3://bucket", "AWS_SECRET_ACCESS_KEY", SECRET),
        ("s3://bucket", "AWS_SESSION_TOKEN", &lines),
        ("s3://bucket", "AWS_SKIP_SIGNATURE", SECRET),
        ("s3://bucket", "AWS_PROFILE", SECRET),
        ("s3://bucket", "AWS_CA_BUNDLE", SECRET),
        ("gs://bucket", "GOOGLE_APPLICATION_CREDENTIALS", &file),
        ("gs://bucket", "GOOGLE_SERVICE_ACCOUNT", &file),
        ("gs://bucket", "GOOGLE_SERVICE_ACCOUNT_KEY", &quoted),
        ("az://container", "AZURE_STORAGE_ACCOUNT_KEY", SECRET),
    ] {
        let error = open_with(url, &[(name, value)]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{name}");
        assert!(!format!("{error:?}").contains(SECRET), "{error}");
    }
}

#[tokio::test]
async fn opening_prints_no_credentials_and_installs_no_tls_provider() {
    for url in ["s3://bucket/a/b", "gs://bucket", "az://container/app"] {
        assert_eq!(
            format!("{:?}", open_with(url, &KEYS).unwrap()),
            format!("Cloud({url})")
        );
    }
    assert!(tokio_rustls::rustls::crypto::CryptoProvider::get_default().is_none());
}

#[tokio::test]
async fn the_endpoint_comes_from_the_url_or_else_from_a_variable() {
    let mut server = Server::failing(404, "NoSuchKey").await;
    let endpoint = format!("http://{}/", server.address);
    for name in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
        let mut variables = KEYS.to_vec();
        variables.extend([
            ("AWS_ACCESS_KEY_ID", "name\n"),
            ("AWS_REGION", "north"),
            (name, &endpoint),
        ]);
        let cloud = open_with("s3://bucket", &variables).unwrap();
        assert!(cloud.get("head").await.unwrap().is_none());
        let request = server.requests.try_recv().unwrap();
        assert!(
            request.starts_with("GET /bucket/head ") && request.contains("/north/s3/"),
            "{request}"
        );

        variables.push((name, "https://other.invalid"));
        let cloud = open_with(
            &format!("s3://bucket/app/?region=south&endpoint={endpoint}"),
            &variables,
        )
        .unwrap();
        assert!(cloud.get("head").await.unwrap().is_none());
        let request = server.requests.try_recv().unwrap();
        assert!(
            request.starts_with("GET /bucket/app/head ") && request.contains("/south/s3/"),
            "{request}"
        );
    }
}

#[tokio::test]
async fn only_the_code_of_a_missing_key_means_absent() {
    for scheme in ["s3", "gs", "az"] {
        for (status, code, kind) in [
            (404, "", ErrorKind::Io),
            (404, "NoSuchBucket", ErrorKind::InvalidArgument),
            (404, "ContainerNotFound", ErrorKind::InvalidArgument),
            (403, "NoSuchKey", ErrorKind::Unauthorized),
            (401, "", ErrorKind::Unauthorized),
            (400, "ExpiredToken", ErrorKind::Io),
            (409, "ContainerBeingDeleted", ErrorKind::Io),
            (501, "NotImplemented", ErrorKind::InvalidArgument),
        ] {
            let cloud = Server::failing(status, code).await.open(scheme);
            for error in errors_of_all_requests(&cloud).await {
                assert_eq!(error.kind(), kind, "{error}");
                assert!(
                    error
                        .message()
                        .contains(&format!("answered {status} {code}")),
                    "{error}"
                );
                assert!(!format!("{error:?}").contains(SECRET), "{error}");
            }
        }
    }
}

pub(super) async fn errors_of_all_requests(cloud: &Cloud) -> Vec<Error> {
    vec![
        cloud.get("head").await.unwrap_err(),
        cloud.get_range("head", 0..1).await.unwrap_err(),
        cloud.list("segments").await.unwrap_err(),
        cloud
            .put("head", Bytes::new(), any_version())
            .await
            .unwrap_err(),
        cloud
            .put("head", Bytes::new(), Condition::Absent)
            .await
            .unwrap_err(),
        cloud.delete("head").await.unwrap_err(),
    ]
}

#[tokio::test]
async fn failed_conditions_and_conflicts_refuse_a_write() {
    for scheme in ["s3", "gs", "az"] {
        for (status, code) in [
            (412, "PreconditionFailed"),
            (409, "ConditionalRequestConflict"),
            (404, "NoSuchKey"),
        ] {
            let cloud = Server::failing(status, code).await.open(scheme);
            for condition in [Condition::Absent, any_version()] {
                let put = cloud.put("head", Bytes::new(), condition).await.unwrap();
                assert!(matches!(put, Put::Refused), "{scheme} {status}");
            }
        }
    }
}

#[tokio::test]
async fn a_write_to_google_depends_on_the_generation() {
    let mut server = Server::answering(200, "etag: \"e\"\r\nx-goog-generation: 17\r\n", "").await;
    let cloud = server.open("gs");
    let Put::Stored(version) = cloud
        .put("head", Bytes::new(), Condition::Absent)
        .await
        .unwrap()
    else {
        panic!("the write was refused");
    };
    assert!(
        server
            .requests
            .try_recv()
            .unwrap()
            .contains("x-goog-if-generation-match: 0\r\n")
    );
    cloud
        .put("head", Bytes::new(), Condition::Version(version))
        .await
        .unwrap();
    assert!(
        server
            .requests
            .try_recv()
            .unwrap()
            .contains("x-goog-if-generation-match: 17\r\n")
    );
}

#[tokio::test]
async fn a_failing_server_gets_at_most_three_attempts() {
    let server = Server::failing(503, "SlowDown").await;
    assert_eq!(
        server.open("s3").get("head").await.unwrap_err().kind(),
        ErrorKind::Io
    );
    assert!((1..=3).contains(&server.requests.len()));
}

#[tokio::test]
async fn the_error_for_a_wrong_region_names_the_right_one() {
    let server = Server::answering(301, "x-amz-bucket-region: eu-west-1\r\n", "").await;
    let error = server.open("s3").get("head").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument);
    assert!(error.message().contains("?region=eu-west-1"), "{error}");
}

#[tokio::test]
async fn an_answer_that_is_shorter_than_its_length_is_an_error() {
    for length in [4, 1_u64 << 28, 1 << 60] {
        let headers = format!(
            "etag: \"e\"\r\nlast-modified: Tue, 15 Nov 1994 12:45:26 GMT\r\ncontent-length: {length}"
        );
        let server = Server::sending(format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\nabc")).await;
        assert_eq!(
            server.open("s3").get("head").await.unwrap_err().kind(),
            ErrorKind::Io
        );
    }
}

#[tokio::test]
async fn a_dead_endpoint_is_an_error_that_names_it() {
    for scheme in ["s3", "gs", "az"] {
        let cloud = open_with(
            &format!("{scheme}://bucket?endpoint=http://127.0.0.1:1"),
            &KEYS,
        )
        .unwrap();
        for error in errors_of_all_requests(&cloud).await {
            assert_eq!(error.kind(), ErrorKind::Io);
            assert!(
                error
                    .message()
                    .contains("no answer from 127.0.0.1:1 (Connection refused"),
                "{error}"
            );
            assert!(!format!("{error:?}").contains(SECRET), "{error}");
        }
    }
}

#[tokio::test]
async fn the_credentials_of_a_container_sign_requests() {
    let credentials = r#"{"AccessKeyId": "pod", "SecretAccessKey": "s", "Token": "t", "Expiration": "2999-01-01T00:00:00Z"}"#;
    let mut agent = Server::answering(200, "", credentials).await;
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "identity").unwrap();
    let agent_url = format!("http://{}/credentials", agent.address);
    let variables = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", agent_url.as_str()),
        (
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            token.path().to_str().unwrap(),
        ),
    ];
    let mut server = Server::failing(404, "NoSuchKey").await;
    let cloud = open_with(
        &format!("s3://bucket?endpoint=http://{}", server.address),
        &variables,
    )
    .unwrap();
    assert!(cloud.get("head").await.unwrap().is_none());
    assert!(
        agent
            .requests
            .try_recv()
            .unwrap()
            .contains("authorization: identity")
    );
    assert!(
        server
            .requests
            .try_recv()
            .unwrap()
            .contains("Credential=pod/")
    );
}

#[tokio::test]
async fn a_machine_without_a_role_does_not_see_an_empty_archive() {
    let metadata = Server::answering(404, "", "").await;
    let endpoint = format!("http://{}", metadata.address);
    let cloud = open_with(
        "s3://bucket?endpoint=http://127.0.0.1:1",
        &[("AWS_METADATA_ENDPOINT", &endpoint)],
    )
    .unwrap();
    for error in errors_of_all_requests(&cloud).await {
        assert!(error.message().contains("answered 404"), "{error}");
    }
}

/// Answers the first request of each connection, and no further one.
async fn forgetting_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    env().spawn(async move {
        let mut forgotten = Vec::new();
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n")
                && stream.read_line(&mut request).await.unwrap() > 0
            {}
            let answer = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\netag: \"1\"\r\n\r\n";
            let _client_has_gone = stream.write_all(answer.as_bytes()).await;
            forgotten.push(stream);
        }
    });
    address
}

#[tokio::test]
async fn a_request_without_an_answer_retires_all_idle_connections() {
    let url = format!(
        "s3://bucket/app?endpoint=http://{}",
        forgetting_server().await
    );
    let cloud = open_with(&url, &KEYS).unwrap();
    let put = || cloud.put("name", Bytes::new(), Condition::Absent);
    let within = |seconds| env().deadline(std::time::Duration::from_secs(seconds));
    let _some_may_hang = within(5)
        .limit(futures_util::future::join_all([put(), put(), put(), put()]))
        .await;
    while within(1).limit(put()).await.is_ok() {}
    within(120).limit(put()).await.unwrap().unwrap();
}
